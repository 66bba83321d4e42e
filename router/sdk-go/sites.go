package undb

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"undb.io/sdk-go/internal/pb"
)

// The values of LinkRole.access for a table that takes writes at several sites.
const (
	accessActivePrimary   = 2
	accessActiveSecondary = 3
)

const (
	switchoverPause = 50 * time.Millisecond
	// The first calls on a table wait at most this long, in total, for its routes at the other sites.
	otherSitesWaitMax = 2 * time.Second
)

// primaryOf returns the id of the site that a term names as the primary.
func primaryOf(term uint64) uint32 { return uint32(term & 7) }

// claimsPrimary reports whether a site is the primary, or is becoming the primary, in the latest term that it knows.
func claimsPrimary(link *pb.LinkRole) bool {
	return link.GetSite() != 0 && link.GetSite() == primaryOf(link.GetTerm())
}

// otherSite is an entry of Config.Sites, and its client once that has connected.
type otherSite struct {
	config     Config
	connecting singleFlight
	client     atomic.Pointer[Client]
}

// table connects if necessary. The site's client is closed when ctx ends.
func (s *otherSite) table(ctx context.Context, name string) (*Table, error) {
	attempt := s.connecting.start(reconnectPause, func() error {
		if s.client.Load() != nil {
			return nil
		}
		client, err := connect(ctx, s.config, true)
		if err == nil {
			s.client.Store(client)
			context.AfterFunc(ctx, func() { _ = client.Close() })
		}
		return err
	})
	if <-attempt.done; attempt.err != nil {
		return nil, attempt.err
	}
	return s.client.Load().Table(ctx, name)
}

// elsewhere is a table at each other site. They are opened by the first call after the table was linked.
type elsewhere struct {
	once   sync.Once
	routes []atomic.Pointer[liveRoute]
	// firstAttempts ends when every site has answered or has refused the connection, or after otherSitesWaitMax.
	firstAttempts context.Context
}

func (l *liveRoute) otherSites() []atomic.Pointer[liveRoute] {
	l.elsewhere.once.Do(func() {
		l.elsewhere.routes = make([]atomic.Pointer[liveRoute], len(l.client.sites))
		firstAttempts, endWait := context.WithTimeout(l.client.ctx, otherSitesWaitMax)
		l.elsewhere.firstAttempts = firstAttempts
		var attempting sync.WaitGroup
		attempting.Add(len(l.client.sites))
		go func() {
			attempting.Wait()
			endWait()
		}()
		for i, site := range l.client.sites {
			go func() {
				attempted := sync.OnceFunc(attempting.Done)
				for slot, open := &l.elsewhere.routes[i], true; open; open = sleep(l.client.ctx, time.Second) {
					if known := slot.Load(); known != nil && !known.gone.Load() {
						continue
					}
					if table, err := site.table(l.client.ctx, l.name); err == nil {
						slot.Store(table.live)
					}
					attempted()
				}
			}()
		}
	})
	return l.elsewhere.routes
}

// awaitOtherSites waits for the first attempt to open the table at each other site. Only their routes can show that this site
// was replaced as the primary while it was down or cut off.
func (l *liveRoute) awaitOtherSites(ctx context.Context, deadline time.Time) error {
	l.otherSites()
	if l.elsewhere.firstAttempts.Err() != nil {
		return nil
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	select {
	case <-l.elsewhere.firstAttempts.Done():
		return nil
	case <-ctx.Done():
		return expired(ctx.Err(), "none was made, because the client was still asking the other sites which site is the primary")
	}
}

// primary returns the table at the primary of the latest known term, or at the client's own site if no other site claims that role.
func (t *Table) primary() *liveRoute {
	return t.serving(pb.SiteRule_SITE_RULE_PRIMARY, pb.Consistency_LINEARIZABLE)
}

// chooseSite returns the table at the site that serves the next attempt of a call, once that site has the client's earlier writes
// to the call's keys. It updates rule if the call must move to the primary. A call without a footprint never waits.
func (t *Table) chooseSite(ctx context.Context, f *footprint, rule *pb.SiteRule, consistency pb.Consistency, deadline time.Time) (*liveRoute, error) {
	own := t.live.route.Load().Link
	isExempt := f == nil || *rule == pb.SiteRule_SITE_RULE_ANY || consistency != pb.Consistency_LINEARIZABLE
	if isExempt || own.GetSite() == 0 || len(t.live.client.sites) == 0 {
		return t.serving(*rule, consistency), nil
	}
	if claimsPrimary(own) {
		if err := t.live.awaitOtherSites(ctx, deadline); err != nil {
			return nil, err
		}
		if t.primary() == t.live {
			return t.live, nil
		}
		// This site does not know that it was replaced, so it would accept even the calls that only the primary may serve.
		if f.placement != onlyLocal {
			*rule = pb.SiteRule_SITE_RULE_PRIMARY
		}
	}
	prefersLocal := *rule == pb.SiteRule_SITE_RULE_WRITABLE && t.serving(*rule, consistency) == t.live
	isLocal, err := t.awaitOwnWrites(ctx, f, prefersLocal, deadline)
	if err != nil || isLocal {
		return t.live, err
	}
	if prefersLocal {
		*rule = pb.SiteRule_SITE_RULE_PRIMARY
	}
	primary := t.primary()
	// A write does not carry its rule, so a secondary would accept a plain write that is meant for the primary.
	if primary == t.live && f.placement != onlyPrimary && !claimsPrimary(t.live.route.Load().Link) {
		return nil, newError(pb.ErrorCode_NOT_PRIMARY, "the client has not reached the table's primary site; check Config.Sites")
	}
	return primary, nil
}

// serving returns the table at the site that must serve a call. The client reads the primary from the routes of its sites, and
// never follows an address in an error. If a route is out of date, the shards refuse the call.
func (t *Table) serving(rule pb.SiteRule, consistency pb.Consistency) *liveRoute {
	serving, own := t.live, t.live.route.Load().Link
	if own.GetSite() == 0 || rule == pb.SiteRule_SITE_RULE_ANY {
		return serving
	}
	others, term := t.live.otherSites(), own.GetTerm()
	isActive := own.GetAccess() == accessActivePrimary || own.GetAccess() == accessActiveSecondary
	if rule == pb.SiteRule_SITE_RULE_WRITABLE && (isActive || consistency == pb.Consistency_ANY) {
		return serving
	}
	for i := range others {
		other := others[i].Load()
		if other == nil || other.gone.Load() {
			continue
		}
		link := other.route.Load().Link
		if claimsPrimary(link) && link.GetSite() != own.GetSite() && link.GetTerm() >= term {
			serving, term = other, link.GetTerm()
		}
	}
	return serving
}

// awaitPrimary prepares another attempt of a call that has failed, or returns the error if there is to be none.
func (t *Table) awaitPrimary(ctx context.Context, err error, rule *pb.SiteRule, deadline time.Time) error {
	mayFollow := len(t.live.client.sites) > 0 || isRetryable(err)
	if !errors.Is(err, ErrNotPrimary) || *rule == pb.SiteRule_SITE_RULE_ANY || !mayFollow {
		return err
	}
	if t.live.route.Load().Link.GetAccess() == accessActiveSecondary && *rule == pb.SiteRule_SITE_RULE_WRITABLE {
		*rule = pb.SiteRule_SITE_RULE_PRIMARY
		return nil
	}
	t.live.refresh()
	others := t.live.otherSites()
	for i := range others {
		if other := others[i].Load(); other != nil {
			other.refresh()
		}
	}
	// An attempt with too little time would end as ambiguous.
	if time.Until(deadline) < 5*switchoverPause || !sleep(ctx, switchoverPause/2+rand.N(switchoverPause)) {
		late := newError(pb.ErrorCode_NOT_PRIMARY, "no site serves the table now: %v", err)
		late.retryable, late.cause = true, ctx.Err()
		return late
	}
	return nil
}
