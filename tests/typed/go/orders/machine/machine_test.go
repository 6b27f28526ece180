package machine

// The test host gives the results that messages.py expects of a node.

import (
	"testing"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/guest/guesttest"
	"statehouse.invalid/sdk/wit"
)

func TestAnOrderIsReservedChargedAndExpired(t *testing.T) {
	host := guesttest.New(t)
	host.Command("place", "first", "stock", 7).Want(nil)
	guesttest.Answer(host, 1, remoteTake, 3)
	host.End(3, guest.StatusUnknownReceiver, 0, "")
	host.Advance(100 * time.Millisecond)
	host.Query("notes", "first").Want([]string{"reserved, 3 left", "payment: unknown-receiver", "expired by timer 2"})
}

func TestAShortageCancelsTheTimer(t *testing.T) {
	host := guesttest.New(t)
	host.Command("place", "second", "stock", 4).Want(nil)
	guesttest.Refuse(host, 1, remoteTake, Failure{TooFew: wit.Some[uint32](3)})
	host.Advance(time.Hour)
	host.Query("notes", "second").Want([]string{"only 3 left", "cancelled"})
}

func TestTheMachineHandlesExceededLimits(t *testing.T) {
	guesttest.New(t).Command("exceed").Want([]string{"too-far", "too-large", "bad-name"})
}
