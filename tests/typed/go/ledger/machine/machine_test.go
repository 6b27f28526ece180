package machine

import (
	"testing"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/guest/guesttest"
)

func TestFormerRowsAreConverted(t *testing.T) {
	host := guesttest.New(t)
	host.RunFormer(func(ctx *guest.Context) { accountsV1.Set(ctx, "ann", 5) })
	host.Upgrade("", 0).Want(nil)
	host.Query("account", "ann").Want(Account{Cents: 500})
	if got := host.FinishMigrations()[0]; got.Converted != 1 || got.Failed != 1 {
		t.Errorf("got %+v, want one converted row and one failed", got)
	}
}
