package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"
)

var (
	// ErrLeaseLost means that a lease has ended, or may have, because no renewal succeeded in time.
	ErrLeaseLost = errors.New("the lease is lost")
	// ErrLeaseRevoked means that [Lease.Revoke] was called.
	ErrLeaseRevoked = errors.New("the lease is revoked")
)

// Lease is a lease of the machine, which the client renews in the background.
type Lease struct {
	// ID can be passed to commands, which attach keys to the lease.
	ID uint64

	client *Client
	held   context.Context
	end    context.CancelCauseFunc
}

// GrantLease starts a lease, and renews it until it is revoked or lost, or the client is closed. The context limits only
// this call.
func (c *Client) GrantLease(ctx context.Context, ttl time.Duration) (*Lease, error) {
	if ttl < time.Millisecond {
		return nil, &Error{Reason: ReasonInvalid, Detail: fmt.Sprintf("a lease needs at least 1ms to live, not %v", ttl)}
	}
	ctx, cancel := c.bounded(ctx)
	defer cancel()
	var granted struct{ ID uint64 }
	var sent time.Time
	// An attempt without an answer may leave a second lease, which expires by itself.
	failed := retry(ctx, func(bool) *Error {
		sent = time.Now()
		return c.exchange(ctx, request{path: c.path("-/leases"), field: "id"}, ttlArgument(ttl), &granted)
	})
	if failed != nil {
		return nil, failed
	}
	open, release := c.whileOpen(context.Background())
	lease := &Lease{ID: granted.ID, client: c}
	lease.held, lease.end = context.WithCancelCause(open)
	go func() {
		defer release()
		lease.keep(sent, ttl.Truncate(time.Millisecond))
	}()
	return lease, nil
}

// keep renews the lease until it ends. Its time counts from the sending of a renewal, so the client is never the later
// one to see it expire.
func (l *Lease) keep(renewed time.Time, ttl time.Duration) {
	for {
		select {
		case <-time.After(time.Until(renewed.Add(ttl / renewals))):
		case <-l.held.Done():
			return
		}
		ctx, cancel := context.WithDeadline(l.held, renewed.Add(ttl))
		failed := retry(ctx, func(bool) *Error {
			renewed = time.Now()
			return l.client.renew(ctx, l.ID, ttl/renewals)
		})
		cancel()
		if failed != nil {
			l.end(fmt.Errorf("%w: %w", ErrLeaseLost, failed))
			return
		}
	}
}

// renew makes one attempt to renew a lease or session. The timeout leaves time for other nodes.
func (c *Client) renew(ctx context.Context, id uint64, timeout time.Duration) *Error {
	renewal := request{method: http.MethodPost, path: c.leasePath(id) + "/renew", field: "ttl-ms", timeout: timeout}
	_, failed := c.attempt(ctx, renewal)
	if failed != nil && (failed.Reason == ReasonBadResponse || failed.lacksToken) {
		// A proxy's page or a failed login provider says nothing about the lease, and may be gone in time.
		failed.retry = true
	}
	return failed
}

func (c *Client) leasePath(id uint64) string { return c.path("-/leases/" + strconv.FormatUint(id, 10)) }

// Context returns a context for work that needs the lease. It ends when the lease may have ended, and its
// [context.Cause] is [ErrLeaseLost], [ErrLeaseRevoked] or [ErrClosed].
func (l *Lease) Context() context.Context { return l.held }

// Revoke ends the lease now. It succeeds also if the lease has already ended.
func (l *Lease) Revoke(ctx context.Context) error {
	l.end(ErrLeaseRevoked)
	ctx, cancel := l.client.bounded(ctx)
	defer cancel()
	_, failed := l.client.send(ctx, request{method: http.MethodDelete, path: l.client.leasePath(l.ID)})
	if failed != nil && failed.Reason == ReasonNotFound {
		return nil
	}
	return failed.orNil()
}
