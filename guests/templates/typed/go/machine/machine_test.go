package machine

import (
	"math"
	"testing"

	"statehouse.invalid/sdk/guest/guesttest"
	"statehouse.invalid/sdk/wit"
)

func TestTransferMovesMoney(t *testing.T) {
	host := guesttest.New(t)
	host.Command("deposit", "ann", 100).Want(100)
	host.Command("transfer", "ann", "bob", 30).Want(70)
	host.Query("balance", "bob").Want(30)
	host.Query("balance", "eve").Want(nil)

	events := guesttest.Events[Event](host)
	if len(events) != 3 || *events[2].Value.Changed != (Change{"bob", 30}) {
		t.Errorf("got the events %v, want three that end with bob's balance", events)
	}
}

func TestErrorsChangeNothing(t *testing.T) {
	host := guesttest.New(t)
	host.Command("deposit", "ann", 100).Want(100)
	host.Command("deposit", "bob", math.MaxInt64).Want(math.MaxInt64)

	host.Command("transfer", "eve", "ann", 1).WantFailure(Failure{UnknownAccount: wit.Some("eve")})
	host.Command("transfer", "ann", "bob", 101).WantFailure(Failure{TooLittle: wit.Some[int64](100)})
	host.Command("transfer", "ann", "bob", 1).WantFailure(Failure{BadAmount: wit.Some[int64](1)})
	host.Query("balance", "ann").Want(100)
}
