package undb

import (
	"context"
	"encoding/base64"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"undb.io/sdk-go/internal/pb"
)

const (
	// The result of a login answers all who ask for another within this time.
	loginReuse = 500 * time.Millisecond
	// A renewal that could not reach the access service is repeated after this time.
	loginRetry = 20 * time.Second
)

// ticket is a signed access token for one table. A user shows it to routers and stores, which never see the user's secret.
type ticket struct {
	signed  []byte
	says    *pb.Ticket
	renewAt atomic.Int64
}

// readTicket returns nil unless signed is the ticket of a user.
func readTicket(signed []byte) *ticket {
	outer, says := &pb.SignedTicket{}, &pb.Ticket{}
	if proto.Unmarshal(signed, outer) != nil || proto.Unmarshal(outer.GetBody(), says) != nil || says.GetSubject() == "" {
		return nil
	}
	return &ticket{signed: signed, says: says}
}

func (t *ticket) hasRightsOf(other *ticket) bool {
	same := func(a, b [][]byte) bool { return slices.EqualFunc(a, b, slices.Equal) }
	return same(t.says.GetReadPrefixes(), other.says.GetReadPrefixes()) && same(t.says.GetWritePrefixes(), other.says.GetWritePrefixes())
}

// isUser reports whether the client must log in. A token of the cluster can look like that of a ServiceAccount.
func isUser(token string, found *pb.DiscoverResponse) bool {
	parts := strings.Split(token, ".")
	if len(parts) == 3 && parts[0] == "undb" && len(parts[2]) == 64 {
		return true
	}
	isServiceAccount := len(parts) == 3 && strings.HasPrefix(token, "eyJ")
	return (token == "" || isServiceAccount) && readTicket(found.GetTicket()) != nil
}

// bearer returns what a call to a router or store carries: the ticket of a user, or else the cluster's token.
func (c *Client) bearer(t *ticket) (string, error) {
	if t != nil {
		return "undb-ticket." + base64.RawURLEncoding.EncodeToString(t.signed), nil
	}
	if c.login != nil {
		return "", unavailable("the user is not logged in")
	}
	return c.config.token()
}

// login keeps the tickets of a user. A nil login belongs to a client that needs none.
//
// The client never decides that a ticket has expired, because tickets stay valid while the control plane is down.
type login struct {
	client *Client
	// tables maps names to *ticketSlot. The empty name has the ticket that only identifies the user.
	tables   sync.Map
	endpoint atomic.Uint32
}

type ticketSlot struct {
	held     atomic.Pointer[ticket]
	renewing singleFlight
}

func (l *login) held(table string) *ticket {
	if l == nil {
		return nil
	}
	if slot, ok := l.tables.Load(table); ok {
		return slot.(*ticketSlot).held.Load()
	}
	return nil
}

// ticket returns the ticket for a table, and logs in first if there is none or if the held one is refused.
func (l *login) ticket(ctx context.Context, deadline time.Time, table string, refused *ticket) (*ticket, error) {
	if held := l.held(table); l == nil || (held != nil && held != refused) {
		return held, nil
	}
	stored, _ := l.tables.LoadOrStore(table, &ticketSlot{})
	slot := stored.(*ticketSlot)
	renewal := slot.renewing.start(loginReuse, func() error { return l.renew(table, slot) })
	if err := renewal.wait(ctx, deadline, "the access service"); err != nil {
		return nil, err
	}
	if held := slot.held.Load(); held != nil {
		return held, nil
	}
	return nil, unavailable("the signed access token was revoked")
}

func (l *login) renew(table string, slot *ticketSlot) (err error) {
	for range l.client.config.Endpoints {
		var issued *ticket
		if issued, err = l.logIn(table); !isRetryable(err) {
			slot.held.Store(issued)
			l.client.notifyTablesChanged()
			return err
		}
		l.endpoint.Add(1)
	}
	if held := slot.held.Load(); held != nil {
		held.renewAt.Store(int64(monotonic() + loginRetry))
	}
	return err
}

func (l *login) logIn(table string) (*ticket, error) {
	c := l.client
	token, err := c.config.token()
	if err != nil {
		return nil, unavailable("%v", err)
	}
	ctx, cancel := context.WithTimeout(c.ctx, controlTimeout)
	defer cancel()
	endpoint, answer := c.config.Endpoints[l.endpoint.Load()%uint32(len(c.config.Endpoints))], &pb.LoginResponse{}
	if err := c.invoke(ctx, endpoint, "/undb.v1.Tickets/Login", token, &pb.LoginRequest{Table: table}, answer); err != nil {
		return nil, err
	}
	if answer.GetError() != nil {
		return nil, fromWire(answer.GetError())
	}
	issued := readTicket(answer.GetTicket())
	if issued == nil {
		return nil, newError(pb.ErrorCode_UNAUTHENTICATED, "the token no longer belongs to a user")
	}
	// The jitter spreads out clients that logged in together.
	after := float64(min(answer.GetRenewAfterMs(), 900_000)) * (1 - rand.Float64()/4)
	issued.renewAt.Store(int64(monotonic() + time.Duration(after)*time.Millisecond))
	return issued, nil
}

// keepFresh renews tickets early, so that they are valid when the control plane goes down.
func (l *login) keepFresh() {
	for ctx := l.client.ctx; sleep(ctx, time.Second); {
		l.tables.Range(func(table, slot any) bool {
			held := slot.(*ticketSlot).held.Load()
			if held == nil || monotonic() < time.Duration(held.renewAt.Load()) {
				return true
			}
			_, err := l.ticket(ctx, time.Now().Add(defaultTimeout), table.(string), held)
			return !isRetryable(err)
		})
	}
}
