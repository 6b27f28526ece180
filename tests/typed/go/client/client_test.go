// Tests the generated client against a node with a fresh seats machine of 10 seats.
package client_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"statehouse.invalid/sdk/client"
	"statehouse.invalid/sdk/machines/seats"
	"statehouse.invalid/sdk/wit"
)

func connect(t *testing.T, config client.Config) (context.Context, *seats.Client) {
	config.Addresses, config.Machine = []string{os.Getenv("HTTP_URL")}, os.Getenv("MACHINE")
	hall, err := seats.New(config)
	check(t, err)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(func() {
		cancel()
		check(t, hall.Close())
	})
	return ctx, hall
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantReason(t *testing.T, err error, reason string) {
	t.Helper()
	var failed *client.Error
	if !errors.As(err, &failed) || failed.Reason != reason || failed.MayBeApplied {
		t.Fatalf("got %v, want %s and not applied", err, reason)
	}
}

func TestOneOfManyBuyersWinsAndTheOthersGetTypedErrors(t *testing.T) {
	ctx, hall := connect(t, client.Config{})
	results := make([]error, 20)
	var buyers sync.WaitGroup
	for at := range results {
		buyers.Add(1)
		go func() {
			defer buyers.Done()
			_, results[at] = hall.Buy(ctx, 1, strconv.Itoa(at))
		}()
	}
	buyers.Wait()
	winner := slices.Index(results, nil)
	for at, err := range results {
		var refusal *client.Refusal[seats.Failure]
		if at != winner && (!errors.As(err, &refusal) || *refusal.Value.Taken != strconv.Itoa(winner)) {
			t.Errorf("buyer %d: got %v, want taken by %d", at, err, winner)
		}
	}
	wantReason(t, hall.Hold(ctx, 11, "ann", 1), client.ReasonRefused)
	_, err := hall.ApplyBytes(ctx, []byte(`{"buy":{"seat":-1}}`))
	wantReason(t, err, client.ReasonRefused)
	_, err = client.Command[uint32, seats.Failure](ctx, hall.Client, "buy", []wit.Argument{{Name: "seat", Value: "x"}})
	wantReason(t, err, client.ReasonInvalid)
}

func TestLargeArgument(t *testing.T) {
	ctx, hall := connect(t, client.Config{})
	customer := strings.Repeat("x", 1_500_000)
	_, err := hall.Buy(ctx, 7, customer)
	check(t, err)
	page, err := hall.Bookings(ctx, wit.Some[uint32](6), 1)
	check(t, err)
	if page[0].Customer != customer {
		t.Errorf("got a customer of %d bytes", len(page[0].Customer))
	}
}

func TestKeyAppliesOnce(t *testing.T) {
	ctx, hall := connect(t, client.Config{})
	first, err := hall.Buy(ctx, 2, "ann", client.WithKey("go-1"))
	check(t, err)
	if second, err := hall.Buy(ctx, 2, "ann", client.WithKey("go-1")); err != nil || second != first {
		t.Fatalf("got %d, %v, want %d again", second, err, first)
	}
	_, err = hall.Buy(ctx, 3, "ann", client.WithKey("go-1"))
	wantReason(t, err, client.ReasonKeyReused)
}

func TestPagesAtEveryConsistency(t *testing.T) {
	ctx, hall := connect(t, client.Config{})
	var position client.Position
	for seat := uint32(8); seat <= 10; seat++ {
		_, err := hall.Buy(ctx, seat, "bob", client.WithPosition(&position))
		check(t, err)
	}
	if position.Index == 0 || position.Revision < 4 {
		t.Fatalf("got the position %v", position)
	}
	for _, option := range []client.QueryOption{
		client.WithConsistency(client.Linearizable), client.WithConsistency(client.LeaderLease),
		client.WithMinIndex(position.Index),
	} {
		after := uint32(7)
		first, err := hall.Bookings(ctx, &after, 2, option)
		check(t, err)
		second, err := hall.Bookings(ctx, &first[len(first)-1].Seat, 2, option)
		check(t, err)
		if len(first) != 2 || !slices.Equal(second, []seats.Booking{{Seat: 10, Customer: "bob", Sold: true}}) {
			t.Errorf("got the pages %v and %v", first, second)
		}
	}
}

func TestWatchSeesAHoldEnd(t *testing.T) {
	ctx, hall := connect(t, client.Config{})
	watcher, err := hall.Watch(ctx, client.WatchOptions{Key: "4"})
	check(t, err)
	check(t, hall.Hold(ctx, 5, "eve", 600))
	check(t, hall.Hold(ctx, 4, "eve", 1))
	held, err := watcher.Next()
	check(t, err)
	released, err := watcher.Next()
	check(t, err)
	if *held.Value.Held != (seats.Booking{Seat: 4, Customer: "eve"}) || *released.Value.Released != 4 ||
		released.Key != "4" || released.Revision <= held.Revision || released.Time.Sub(held.Time) < time.Second {
		t.Errorf("got the events %+v and %+v", held, released)
	}
}

func TestLeaseIsRenewedUntilItIsRevokedElsewhere(t *testing.T) {
	ctx, hall := connect(t, client.Config{})
	lease, err := hall.GrantLease(ctx, 3*time.Second)
	check(t, err)
	select {
	case <-lease.Context().Done():
		t.Fatal(context.Cause(lease.Context()))
	case <-time.After(4 * time.Second):
	}
	url := os.Getenv("HTTP_URL") + "/v1/machines/" + os.Getenv("MACHINE") + "/-/leases/" + strconv.FormatUint(lease.ID, 10)
	request, _ := http.NewRequestWithContext(ctx, http.MethodDelete, url, nil)
	response, err := http.DefaultClient.Do(request)
	check(t, err)
	defer response.Body.Close()
	if body, _ := io.ReadAll(response.Body); response.StatusCode != http.StatusNoContent {
		t.Fatalf("the lease was not alive: %s", body)
	}
	<-lease.Context().Done()
	if cause := context.Cause(lease.Context()); !errors.Is(cause, client.ErrLeaseLost) {
		t.Fatalf("got %v", cause)
	}
	check(t, lease.Revoke(ctx))
}

func TestExpiredSessionIsReplaced(t *testing.T) {
	ctx, hall := connect(t, client.Config{SessionTTL: time.Second})
	check(t, hall.Hold(ctx, 6, "ann", 600))
	time.Sleep(2 * time.Second)
	_, err := hall.Buy(ctx, 6, "ann")
	check(t, err)
}
