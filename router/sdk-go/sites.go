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

const switchoverPause = 50 * time.Millisecond

// otherSite is an entry of Config.Sites, and its client once that has connected.
type otherSite struct {
	config Config
	mu     sync.Mutex
	client *Client
}

// table connects if necessary. The site's client is closed when ctx ends.
func (s *otherSite) table(ctx context.Context, name string) (*Table, error) {
	s.mu.Lock()
	if s.client == nil {
		client, err := Connect(ctx, s.config)
		if err != nil {
			s.mu.Unlock()
			return nil, err
		}
		s.client = client
		context.AfterFunc(ctx, func() { _ = client.Close() })
	}
	s.mu.Unlock()
	return s.client.Table(ctx, name)
}

// elsewhere is a table at each other site. They are opened by the first call after the table was linked.
type elsewhere struct {
	once   sync.Once
	routes []atomic.Pointer[liveRoute]
}

func (l *liveRoute) otherSites() []atomic.Pointer[liveRoute] {
	l.elsewhere.once.Do(func() {
		l.elsewhere.routes = make([]atomic.Pointer[liveRoute], len(l.client.sites))
		for i, site := range l.client.sites {
			go func() {
				for slot, open := &l.elsewhere.routes[i], true; open; open = sleep(l.client.ctx, time.Second) {
					if known := slot.Load(); known != nil && !known.gone.Load() {
						continue
					}
					if table, err := site.table(l.client.ctx, l.name); err == nil {
						slot.Store(table.live)
					}
				}
			}()
		}
	})
	return l.elsewhere.routes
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
		// The lowest three bits of a term are its primary site.
		link := other.route.Load().Link
		if site := link.GetSite(); site != 0 && site != own.GetSite() && uint64(site) == link.GetTerm()&7 && link.GetTerm() >= term {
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
