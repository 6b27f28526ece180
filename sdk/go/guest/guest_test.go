package guest_test

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/guest/guesttest"
	"statehouse.invalid/sdk/wit"
)

type Failure struct {
	wit.Failure
	Closed bool `doc:"Two lines,\nand a bell\a."`
	Text   *string
}

type Booking struct{ From uint32 }

func (Booking) Doc() string { return "A booking." }

type Happening struct {
	wit.Variant
	Booked *Booking
	Ended  *[]string
}

type Key struct {
	wit.Tuple
	Name   string
	Number uint64
}

func wantError(t *testing.T, err error, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if err == nil || !strings.Contains(err.Error(), part) {
			t.Errorf("got %.600v, want an error with %q", err, part)
		}
	}
}

func send(host *guesttest.Host, kind guest.InputKind, text string) error {
	_, err := host.Send(guest.Input{Kind: kind, Bytes: []byte(text)})
	return err
}

func TestDescription(t *testing.T) {
	guest.Reset()
	guest.Package("example:list", "A hall.")
	guest.NewEvents[Happening]()
	guest.Command("close()", func(*guest.Context) *Failure { return nil }, "Closes.")
	guest.Command("try(type, key)", func(*guest.Context, []byte, Key) (int, *wit.None) { return 0, nil }, "")
	guest.Query("booking()", func(*guest.View) *Booking { return nil }, "")
	guest.Hook("upgrade()", func(*guest.Context) {}, "")
	const want = `/// A hall.
package example:%list;

interface types {
  variant failure {
    /// Two lines,
    /// and a bell .
    closed,
    text(string),
  }
  /// A booking.
  record booking {
    %from: u32,
  }
}

interface commands {
  use types.{failure};
  /// Closes.
  close: func() -> result<_, failure>;
  try: func(%type: list<u8>, key: tuple<string, u64>) -> result<s64>;
}

interface queries {
  use types.{booking as booking-type};
  booking: func() -> option<booking-type>;
}

interface hooks {
  upgrade: func();
}

interface events {
  use types.{booking};
  variant event {
    booked(booking),
    ended(list<string>),
  }
}
`
	// The description must not need a host.
	text, refusal := guest.Handle(nil, guest.Input{Kind: guest.InputQuery, Bytes: []byte(`{"$describe":{}}`)})
	if string(text) != want {
		t.Errorf("got %v and\n%s", refusal, text)
	}
}

func TestMistakesInDeclarationsAreAllNamed(t *testing.T) {
	guest.Reset()
	nothing := func(*guest.Context) {}
	guest.Command("camelCase()", nothing, "")
	guest.Command("bare", nothing, "")
	guest.Command("few(a)", nothing, "")
	guest.Command("value()", 5, "")
	guest.Command("untyped()", func(*guest.Context) error { return nil }, "")
	guest.Command("same(a, a)", func(*guest.Context, int, int) {}, "")
	guest.Command("nameless()", func(*guest.Context) (_ struct{ A int }) { return }, "")
	guest.Command("channel()", func(*guest.Context) chan int { return nil }, "")
	guest.Query("writer()", nothing, "")
	guest.Query("few()", func(*guest.View) {}, "")
	guest.Hook("start()", nothing, "")
	guest.Hook("init()", func(*guest.Context) int { return 0 }, "")
	guest.NewTable[float64, int]("floats")
	guest.NewTable[int, int]("floats")
	guest.NewEvents[Booking]()
	_, err := guest.Describe()
	wantError(t, err,
		`command camelCase: "camelCase" is not a name`, "command bare: write the signature",
		"command few: the signature names 1 parameters, but the function has 0", "command value: declare it with a function",
		"command untyped: return an answer", "command same: parameter a: the name a is used twice",
		"struct { A int } needs a name", "the answer of channel: chan int has no type",
		"query writer: the function's first parameter must be a *guest.View", "query few: the name is declared twice",
		"hook start: the hooks are", "hook init: a hook has no answer", `table "floats": float64 cannot be a key`,
		`table "floats": the name is declared twice`, "Booking must be a variant",
	)
}

func TestBadCallsAreRefusedWithCode2(t *testing.T) {
	guest.Reset()
	guest.Command("add(a, b)", func(_ *guest.Context, a uint8, b *uint8) uint8 { return a }, "")
	host := guesttest.New(t)
	for text, part := range map[string]string{
		``:                         `{"NAME":{ARGUMENTS}}; the machine has: add`,
		`{"sub":{}}`:               `unknown command "sub"; the machine has: add`,
		`{"$describe":{}}`:         `unknown command`,
		`{"add":{}}`:               "a: expected u8, but it is missing",
		`{"add":[1]}`:              "arguments: expected an object, found [1]",
		`{"add":{"a":1,"A":2}}`:    `unknown field "A", expected one of: a, b`,
		`{"add":{"a":1},"add":{}}`: "expected the end",
		`{"add":{"a":"` + strings.Repeat("ä", 9000) + `"}}`: `a: expected u8, found "ää`,
	} {
		var refusal *guest.Refusal
		if err := send(host, guest.InputCommand, text); !errors.As(err, &refusal) || refusal.Code != 2 || len(refusal.Message) > 200 {
			t.Errorf("%.50s: got %v", text, err)
		} else {
			wantError(t, err, part)
		}
	}
	wantError(t, send(host, guest.InputQuery, `{"add":{"a":1}}`), "the machine has no query")
	wantError(t, send(host, guest.InputUpgraded, `{"a":1}`), "has no hook upgrade")
	if err := send(host, guest.InputCommand, " { \"add\" : {\"a\":1} }\n"); err != nil {
		t.Error(err)
	}
}

func TestErrorsAndCrashesUndoRowsEventsAndLeases(t *testing.T) {
	guest.Reset()
	rows, events := guest.NewTable[int, string]("rows"), guest.NewEvents[Happening]()
	guest.OnLeaseEnd(func(ctx *guest.Context, _ guest.Lease, keys []string) { events.Emit(ctx, "", Happening{Ended: &keys}) })
	guest.Command("fail(how)", func(ctx *guest.Context, how string) *Failure {
		rows.Set(ctx, 1, "changed")
		rows.Delete(ctx, 2)
		rows.Set(ctx, 3, "new")
		events.Emit(ctx, "key", Happening{Booked: &Booking{}})
		ctx.Grant(time.Second, "moved")
		ctx.Revoke(1)
		switch how {
		case "large error":
			return &Failure{Text: wit.Some(strings.Repeat("x", 4096))}
		case "large row":
			rows.Set(ctx, 4, strings.Repeat("x", 4<<20))
		case "empty key":
			ctx.Detach("")
		}
		return &Failure{Closed: true}
	}, "")
	host := guesttest.New(t)
	host.Run(func(ctx *guest.Context) {
		rows.Set(ctx, 1, "one")
		rows.Set(ctx, 2, "two")
		ctx.Grant(time.Minute, "moved", "kept")
	})
	host.Command("fail", "plainly").WantFailure(Failure{Closed: true})
	for how, part := range map[string]string{
		"large error": "the limit is 4096", "large row": "bytes of a value", "empty key": "a key is empty",
	} {
		wantError(t, send(host, guest.InputCommand, `{"fail":{"how":"`+how+`"}}`), "crashed", part)
	}
	host.Run(func(ctx *guest.Context) { wantRows(t, rows.All(ctx), "1=one 2=two") })
	host.Advance(time.Hour)
	seen := guesttest.Events[Happening](host)
	if len(seen) != 1 || seen[0].Revision != 2 || seen[0].Key != "ended" ||
		!slices.Equal(*seen[0].Value.Ended, []string{"kept", "moved"}) {
		t.Errorf("got the events %v", seen)
	}
}

func TestQueryCannotWriteThroughAKeptContext(t *testing.T) {
	guest.Reset()
	rows := guest.NewTable[int, int]("rows")
	var kept guest.Context
	guest.Query("write()", func(view *guest.View) {
		kept.View = *view
		rows.Set(&kept, 1, 1)
	}, "")
	wantError(t, send(guesttest.New(t), guest.InputQuery, `{"write":{}}`), "a query cannot set a row")
}

func wantRows[K, V any](t *testing.T, rows iter.Seq2[K, V], want string) {
	t.Helper()
	var found []string
	for key, value := range rows {
		found = append(found, fmt.Sprint(key, "=", value))
	}
	if got := strings.NewReplacer("{} ", "", "{", "", "}", "").Replace(strings.Join(found, " ")); got != want {
		t.Errorf("got the rows %s, want %s", got, want)
	}
}

func TestRanges(t *testing.T) {
	guest.Reset()
	rows, neighbour := guest.NewTable[Key, int]("rows"), guest.NewTable[Key, int]("rows2")
	key := func(name string, number uint64) *Key { return &Key{Name: name, Number: number} }
	type Range = guest.Range[Key]
	guesttest.New(t).Run(func(ctx *guest.Context) {
		for at, key := range []*Key{key("a", 1), key("a", 255), key("a", 256), key("ab", 0)} {
			rows.Set(ctx, *key, at)
			neighbour.Set(ctx, *key, 9)
		}
		wantRows(t, rows.Scan(ctx, Range{Reverse: true}), "ab 0=3 a 256=2 a 255=1 a 1=0")
		wantRows(t, rows.Scan(ctx, Range{Prefix: []any{"a"}, After: key("a", 1)}), "a 255=1 a 256=2")
		wantRows(t, rows.Scan(ctx, Range{Prefix: []any{"a", 255}}), "a 255=1")
		wantRows(t, rows.Scan(ctx, Range{Start: key("a", 255), End: key("ab", 0), Reverse: true}), "a 256=2 a 255=1")
		wantRows(t, rows.Scan(ctx, Range{Start: key("b", 0), End: key("a", 0)}), "")
		if page := rows.Page(ctx, key("a", 255), 1); len(page) != 1 || page[0].Value != 2 || rows.Page(ctx, nil, 0) != nil {
			t.Errorf("got the page %v", page)
		}
		if !rows.Contains(ctx, *key("a", 1)) || rows.Contains(ctx, *key("a", 2)) {
			t.Error("Contains is wrong")
		}
	})
}

func TestIterationPagesAndSeesItsOwnChanges(t *testing.T) {
	guest.Reset()
	rows := guest.NewTable[int, string]("rows")
	guesttest.New(t).Run(func(ctx *guest.Context) {
		for key := range 3000 {
			// Some scans end early, at the host's limit on bytes.
			rows.Set(ctx, key, strings.Repeat("x", map[bool]int{true: 600_000}[key%500 < 2]))
		}
		next := 2999
		for key := range rows.Scan(ctx, guest.Range[int]{Reverse: true}) {
			if key != next {
				t.Fatalf("got %d, want %d", key, next)
			}
			next--
		}
		count := 0
		for key := range rows.All(ctx) {
			rows.Delete(ctx, key+1)
			count++
		}
		if next != -1 || count != 1500 {
			t.Errorf("stopped before %d, and then visited %d rows", next, count)
		}
	})
}

func TestHooksTimeUserAndLeases(t *testing.T) {
	guest.Reset()
	var notes []string
	note := func(ctx *guest.Context, what ...any) {
		user, _ := ctx.User()
		notes = append(notes, fmt.Sprint(ctx.Time().Sub(guesttest.Start), " ", user, " ", what))
	}
	guest.Hook("init(open)", func(ctx *guest.Context, open bool) *Failure {
		if !open {
			return &Failure{Closed: true}
		}
		ctx.Grant(3*time.Second, "timer")
		return nil
	}, "")
	guest.Hook("upgrade(to)", func(ctx *guest.Context, to *int) { note(ctx, ctx.PreviousModule(), to) }, "")
	guest.Command("attach(lease)", func(ctx *guest.Context, lease guest.Lease) bool { return ctx.Attach(lease, "key") }, "")
	guest.Command("is-full()", func(ctx *guest.Context) bool { _, err := ctx.Grant(1); return err != nil }, "")
	guest.Query("left(lease)", func(view *guest.View, lease guest.Lease) int64 {
		left, _ := view.Remaining(lease)
		return left.Milliseconds()
	}, "")
	guest.OnLeaseEnd(func(ctx *guest.Context, lease guest.Lease, keys []string) { note(ctx, lease, keys) })

	guesttest.NewEmpty(t).Create(false).WantFailure(Failure{Closed: true})
	host := guesttest.New(t, true)
	host.User, host.LeasesMax = "ann", 2
	lease := host.Grant(time.Second)
	host.Command("attach", lease).Want(true)
	host.Command("is-full").Want(true)
	host.Advance(500 * time.Millisecond)
	host.Query("left", lease).Want(500)
	if !host.Renew(lease) || host.Renew(1) || host.Revoke(1) {
		t.Error("clients can renew and revoke exactly their own leases")
	}
	host.Advance(time.Minute)
	host.Command("attach", lease).Want(false)
	host.Upgrade("abc", nil).Want(nil)
	if want := []string{"1.5s  [2 [key]]", "3s  [1 [timer]]", "1m0.5s ann [abc <nil>]"}; !slices.Equal(notes, want) {
		t.Errorf("got %q, want %q", notes, want)
	}
}

// recorder notes why a test would end.
type recorder struct {
	testing.TB
	err error
}

func (r *recorder) Fatalf(format string, arguments ...any) {
	r.err = fmt.Errorf(format, arguments...)
	panic(r)
}

func TestTestHostEndsTestsThatAreWrong(t *testing.T) {
	guest.Reset()
	guest.Command("half(n)", func(_ *guest.Context, n uint8) (uint8, *uint8) { return 2 / n, nil }, "")
	for part, test := range map[string]func(*guesttest.Host){
		"got the answer 1, want the answer 2": func(h *guesttest.Host) { h.Command("half", 2).Want(2) },
		"got the answer 1, want the error 1":  func(h *guesttest.Host) { h.Command("half", 2).WantFailure(1) },
		"n: 256 does not fit in uint8":        func(h *guesttest.Host) { h.Command("half", 256) },
		"expected 1 arguments, found 0":       func(h *guesttest.Host) { h.Command("half") },
		"divide by zero":                      func(h *guesttest.Host) { h.Command("half", 0) },
	} {
		r := &recorder{TB: t}
		func() {
			defer func() { recover() }()
			test(guesttest.New(r))
		}()
		wantError(t, r.err, part)
	}
}
