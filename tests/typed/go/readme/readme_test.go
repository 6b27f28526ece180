package readme

// Tests the orders and the access function in the library's README, which ../run extracts.

import (
	"testing"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/guest/guesttest"
)

func TestAnUncertainOrLatePaymentIsRefunded(t *testing.T) {
	for _, each := range []struct {
		status guest.Status
		delay  time.Duration
		want   string
	}{
		{guest.StatusAnswered, 0, ""},
		{guest.StatusRefused, 0, ""},
		{guest.StatusUnknown, 0, "refunds"},
		{guest.StatusAnswered, time.Hour, "refunds"},
	} {
		host := guesttest.New(t)
		host.Command("place", "a", "pen").Want(nil)
		host.End(1, guest.StatusAnswered, 0, "9")
		host.Advance(each.delay)
		host.End(3, each.status, 0, "")
		host.Advance(time.Hour)
		targets := ""
		for _, entry := range host.Outbox() {
			targets += entry.Target
		}
		if targets != each.want {
			t.Errorf("%v after %v: the outbox has %q, want %q", each.status, each.delay, targets, each.want)
		}
	}
}

func TestAMemberReadsTheMenuUntilTheMembershipEnds(t *testing.T) {
	host := guesttest.New(t)
	host.Run(func(ctx *guest.Context) { members.Set(ctx, "ann", Member{7, "guest", ctx.Time().Add(time.Minute)}) })
	host.User = "ann"
	host.Query("menu", 7).Want([]string{"dishes"})
	host.WantDenied("menu", 8)
	host.Advance(time.Minute)
	host.WantDenied("menu", 7)
}
