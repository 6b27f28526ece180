package machine

import (
	"testing"
	"time"

	"statehouse.invalid/sdk/guest/guesttest"
	"statehouse.invalid/sdk/wit"
)

func TestSeatIsSoldOnce(t *testing.T) {
	host := guesttest.New(t, 10)
	host.Command("buy", 3, "ann").Want(1)
	host.Command("buy", 3, "ann").WantFailure(Failure{Taken: wit.Some("ann")})
	host.Command("buy", 11, "bob").WantFailure(Failure{UnknownSeat: wit.Some[uint32](11)})
	host.Command("buy", 1, "bob").Want(2)
	host.Query("bookings", nil, 1).Want([]Booking{{1, "bob", true}})
	host.Query("bookings", 1, 5).Want([]Booking{{3, "ann", true}})
}

func TestHoldEndsUnlessTheSeatIsSold(t *testing.T) {
	host := guesttest.New(t, 10)
	host.Command("hold", 1, "ann", 60).Want(nil)
	host.Command("hold", 2, "ann", 60).Want(nil)
	host.Command("buy", 2, "ann").Want(1)
	host.Advance(59 * time.Second)
	host.Command("buy", 1, "bob").WantFailure(Failure{Taken: wit.Some("ann")})
	host.Advance(time.Second)
	host.Query("bookings", nil, 10).Want([]Booking{{2, "ann", true}})

	events := guesttest.Events[Event](host)
	if len(events) != 4 || events[3].Key != "1" || *events[3].Value.Released != 1 {
		t.Errorf("got the events %v, want four that end with the release of seat 1", events)
	}
}
