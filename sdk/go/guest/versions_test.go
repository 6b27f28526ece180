package guest_test

import (
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/guest/guesttest"
)

type Cents struct{ Cents uint32 }

type Money struct {
	Cents    uint32
	Currency string
}

func toCents(euros int32) (Cents, error) {
	if euros == 13 {
		panic("unlucky")
	} else if euros < 0 {
		return Cents{}, errors.New("it is negative")
	}
	return Cents{uint32(euros) * 100}, nil
}

func addCurrency(old Cents) (Money, error) { return Money{old.Cents, "EUR"}, nil }

// The next three functions replace the machine's declarations, as an upgrade does.

func firstVersion() guest.Table[uint32, int32] {
	guest.Reset()
	return guest.NewTable[uint32, int32]("accounts")
}

func secondVersion() guest.Table[uint32, Cents] {
	accounts := guest.WithVersion(firstVersion(), 2, toCents)
	guest.Query("get(key)", func(view *guest.View, key uint32) uint32 {
		account, _ := accounts.Get(view, key)
		return account.Cents
	}, "")
	return accounts
}

func thirdVersion() guest.Table[uint32, Money] {
	return guest.WithVersion(secondVersion(), 3, addCurrency)
}

func fill[V any](host *guesttest.Host, table guest.Table[uint32, V], start, end uint32, value V) {
	host.Run(func(ctx *guest.Context) {
		for key := start; key < end; key++ {
			table.Set(ctx, key, value)
		}
	})
}

func newBank(t *testing.T, rows uint32) (*guesttest.Host, guest.Table[uint32, int32]) {
	accounts := firstVersion()
	host := guesttest.New(t)
	fill(host, accounts, 0, rows, 5)
	return host, accounts
}

func wantDone(t *testing.T, host *guesttest.Host, version uint32, converted uint64) {
	t.Helper()
	got := host.FinishMigrations()
	if len(got) != 1 || got[0].Version != version || !got[0].Done || got[0].Converted != converted || got[0].Failed > 0 {
		t.Fatalf("got %+v, want %d rows converted to version %d", got, converted, version)
	}
	wantTimers(t, host, 0)
}

func wantTimers(t *testing.T, host *guesttest.Host, count int) {
	t.Helper()
	if got := host.Outbox(); len(got) != count {
		t.Fatalf("got the outbox %+v, want %d timers", got, count)
	}
}

func TestRowsAreConvertedWhenReadAndAllInTheBackground(t *testing.T) {
	host, _ := newBank(t, 11_000)
	host.Upgrade("").Want(nil)
	wantTimers(t, host, 0)
	accounts := secondVersion()
	host.Upgrade("").Want(nil)
	host.Query("get", 10_999).Want(500)
	fill(host, accounts, 10_000, 10_001, Cents{7})
	host.Advance(time.Millisecond)
	report, _ := host.Send(guest.Input{Kind: guest.InputQuery, Bytes: []byte(`{ "$migrations": {} }`)})
	if want := `[{"table":"accounts","version":2,"done":false,"converted":"256","failed":"0","failures":[]}]`; string(report) != want {
		t.Errorf("got %s, want %s", report, want)
	}
	wantError(t, send(host, guest.InputCommand, `{"$migrate":{}}`), "unknown command")
	wantDone(t, host, 2, 10_999)
	host.Query("get", 10_000).Want(7)
	host.Upgrade("").Want(nil)
	wantTimers(t, host, 0)
}

// storeOnly is a host that shows the bytes of the rows, and has one timer.
type storeOnly struct {
	guest.Host
	guest.Messages
	rows map[string]string
}

func (s storeOnly) Get(key []byte) ([]byte, bool) { return []byte(s.rows[string(key)]), true }
func (s storeOnly) Set(key, value []byte)         { s.rows[string(key)] = string(value) }

func (storeOnly) CurrentTimer() (guest.EntryID, bool)                    { return 1, true }
func (storeOnly) Schedule([]byte, uint64, uint64) (guest.EntryID, error) { return 2, nil }

func (storeOnly) Scan(start, _ []byte, _ uint32, _ bool) []guest.Pair {
	return []guest.Pair{{Key: append(start, make([]byte, 8)...), Value: []byte("5")}}
}

func TestRowsAndProgressHaveTheDocumentedBytes(t *testing.T) {
	secondVersion()
	const table = `"tables":[{"table":"accounts","version":2,"done":false,`
	host := storeOnly{rows: map[string]string{
		"\x00migrations": `{"timer":"1",` + table + `"converted":3,"failed":0,"failures":[],"cursor":null}]}`,
	}}
	guest.Handle(host, guest.Input{Bytes: []byte(`{"$migrate":{}}`)})
	want := map[string]string{
		"\x00migrations": `{"timer":"2",` + table + `"converted":4,"failed":0,"failures":[],"cursor":"YWNjb3VudHMAAAAAAAAAAAA="}]}`,

		"accounts" + strings.Repeat("\x00", 9): `v2:{"cents":500}`,
	}
	if !reflect.DeepEqual(host.rows, want) {
		t.Errorf("got %q, want %q", host.rows, want)
	}
}

func TestBadRowsAreSkippedReportedAndTriedAgainByTheNextUpgrade(t *testing.T) {
	host, former := newBank(t, 1_000)
	fill(host, guest.NewTable[uint32, bool]("accounts"), 3, 4, true)
	fill(host, former, 4, 5, 13)
	fill(host, former, 10, 160, -1)
	accounts := secondVersion()
	host.Upgrade("").Want(nil)
	got := host.FinishMigrations()[0]
	want := []guest.FailedRow{
		{Key: "3", Reason: "version 1: value: expected s32, found true"},
		{Key: "4", Reason: "from version 1 to 2: panic: unlucky"},
		{Key: "10", Reason: "from version 1 to 2: it is negative"},
	}
	if !got.Done || got.Converted != 848 || got.Failed != 152 || len(got.Failures) != 100 || !reflect.DeepEqual(got.Failures[:3], want) {
		t.Fatalf("got %+v", got)
	}
	wantError(t, send(host, guest.InputQuery, `{"get":{"key":10}}`), "table accounts", "it is negative (the key is 10)")
	fill(host, accounts, 3, 160, Cents{})
	host.Upgrade("").Want(nil)
	wantDone(t, host, 2, 848)
}

func TestALaterRowIsAnErrorThatNamesTheRemedy(t *testing.T) {
	host, _ := newBank(t, 2)
	fill(host, thirdVersion(), 1, 2, Money{})
	secondVersion()
	host.Upgrade("").Want(nil)
	wantError(t, errors.New(host.FinishMigrations()[0].Failures[0].Reason), "has version 3", "machine rollback --state")
	accounts := firstVersion()
	guest.Query("get()", func(view *guest.View) { accounts.Get(view, 0) }, "")
	wantError(t, send(host, guest.InputQuery, `{"get":{}}`), "has version 2", "up to 1", "the key is 0")
}

func TestASecondUpgradeTakesOverTheChainAndConvertsTwoVersionsAtOnce(t *testing.T) {
	host, _ := newBank(t, 1_000)
	secondVersion()
	for range 2 {
		host.Upgrade("").Want(nil)
		host.Advance(2 * time.Millisecond)
	}
	accounts := thirdVersion()
	host.Upgrade("").Want(nil)
	wantTimers(t, host, 1)
	host.Run(func(ctx *guest.Context) {
		for key, money := range accounts.All(ctx) {
			if money != (Money{500, "EUR"}) {
				t.Errorf("got %v for the key %d", money, key)
			}
		}
	})
	wantDone(t, host, 3, 1_000)
}

func TestAnUpgradeResumesAChainThatTheFormerCodeRefused(t *testing.T) {
	host, _ := newBank(t, 1_000)
	secondVersion()
	host.Upgrade("").Want(nil)
	host.Advance(time.Millisecond)
	fill(host, firstVersion(), 0, 1, 9)
	host.Advance(time.Millisecond)
	if !host.Outbox()[0].Failed {
		t.Fatal("the former code accepted the step")
	}
	secondVersion()
	host.Upgrade("").Want(nil)
	wantDone(t, host, 2, 1_001)
}

func TestStepsAreBoundedInBytesAndSkipRowsThatGrowTooLarge(t *testing.T) {
	guest.Reset()
	lengths := guest.NewTable[Key, int]("notes")
	guest.WithVersion(lengths, 2, func(length int) (string, error) { return strings.Repeat("x", length), nil })
	host := guesttest.New(t)
	wantDone(t, host, 2, 0)
	host.RunFormer(func(ctx *guest.Context) {
		for number := range uint64(20) {
			lengths.Set(ctx, Key{Name: "a", Number: number}, 1<<20)
		}
		lengths.Set(ctx, Key{Name: "b"}, 4<<20)
	})
	host.OutboxBytes = 0
	wantError(t, send(host, guest.InputUpgraded, ""), "cannot start to convert rows", "outbox_bytes")
	host.OutboxBytes = 1 << 10
	host.Upgrade("").Want(nil)
	if got := host.FinishMigrations()[0]; got.Converted != 20 || got.Failed != 1 || got.Failures[0].Key != `["b","0"]` {
		t.Errorf("got %+v", got)
	}
}

func TestMistakesInVersions(t *testing.T) {
	first := firstVersion()
	guest.WithVersion(first, 2, toCents)
	guest.WithVersion(first, 2, toCents)
	guest.WithVersion(first, 4, toCents)
	_, err := guest.Describe()
	wantError(t, err, `table "accounts", version 2: the version is declared twice`, "version 4: the version after 1 is 2")
}

func TestAnUpgradeTakesOverTheLegacyProgressWithItsTimer(t *testing.T) {
	for converted, done := range map[uint64]string{10: "false", 7: "true"} {
		host, _ := newBank(t, 3)
		guest.Task("step()", func(*guest.Context) {})
		key := []byte("\x00$migrations")
		host.Run(func(ctx *guest.Context) {
			ctx.After(time.Hour, guest.Call("step"))
			guest.HostOf(ctx).Set(key, []byte(`{"timer":"1","tables":[{"migration":{"table":"accounts","version":2,"done":`+
				done+`,"converted":"7","failed":"0","failures":[]}}]}`))
		})
		secondVersion()
		host.Upgrade("").Want(nil)
		if got := host.FinishMigrations()[0]; !got.Done || got.Converted != converted || len(host.Outbox()) > 0 {
			t.Errorf("got %v and the outbox %v", got, host.Outbox())
		}
		host.Run(func(ctx *guest.Context) {
			if _, ok := guest.HostOf(ctx).Get(key); ok {
				t.Error("the legacy row remains")
			}
		})
	}
}
