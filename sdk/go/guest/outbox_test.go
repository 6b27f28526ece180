package guest_test

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/guest/guesttest"
	"statehouse.invalid/sdk/wit"
)

type Take struct {
	ItemName string
	Count    uint32
}

// scripted is a machine whose command and task run the test's functions.
type scripted struct {
	*guesttest.Host
	take  guest.Remote[Take, int64, Failure]
	steps map[string]step
	// runs has the label and time of each run of the task, also of those that were undone.
	runs []string
}

type step func(ctx *guest.Context) *Failure

func newScripted(t *testing.T) *scripted {
	guest.Reset()
	m := &scripted{take: guest.NewRemote[Take, int64, Failure]("take"), steps: map[string]step{}}
	guest.Command("run()", func(ctx *guest.Context) *Failure { return m.steps["run"](ctx) }, "")
	guest.Task("later(label)", func(ctx *guest.Context, label string) *Failure {
		m.runs = append(m.runs, fmt.Sprint(label, " ", ctx.Time().Sub(guesttest.Start)))
		if step := m.steps[label]; step != nil {
			return step(ctx)
		}
		return nil
	})
	m.Host = guesttest.New(t)
	return m
}

func later(label string) *guest.LocalCall { return guest.Call("later", label) }

func refuse(*guest.Context) *Failure { return &Failure{Closed: true} }

func crash(*guest.Context) *Failure { panic("oops") }

func wantEqual[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func (m *scripted) summary() (entries []string) {
	for _, entry := range m.Outbox() {
		entries = append(entries, fmt.Sprintf("%d %s failed=%t %s", entry.ID, entry.Kind, entry.Failed, entry.Reason))
	}
	return entries
}

func TestTimersAndLeasesEndInOrder(t *testing.T) {
	m := newScripted(t)
	guest.OnLeaseEnd(func(*guest.Context, guest.Lease, []string) { m.runs = append(m.runs, "lease") })
	m.Grant(1500 * time.Millisecond)
	m.Run(func(ctx *guest.Context) {
		ctx.After(2*time.Second, later("b"))
		ctx.At(ctx.Time().Add(time.Second+1), later("a"))
		ctx.After(2*time.Second, later("c"))
		ctx.At(time.Time{}, later("past"))
		id, _ := ctx.After(time.Second, later("never"))
		wantEqual(t, []any{id, ctx.Cancel(id), ctx.Cancel(id)}, []any{guest.EntryID(5), true, false})
	})
	wantEqual(t, m.Outbox()[0].Payload, `{"later":{"label":"b"}}`)
	m.Advance(time.Second)
	wantEqual(t, m.runs, []string{"past 0s"})
	m.Advance(time.Minute)
	wantEqual(t, m.runs[1:], []string{"a 1.001s", "lease", "b 2s", "c 2s"})
	wantEqual(t, m.Outbox(), nil)
	wantEqual(t, m.Time().Sub(guesttest.Start), 61*time.Second)
}

func TestOnlyTimersAndRepliesReachATask(t *testing.T) {
	m := newScripted(t)
	if text, _ := guest.Describe(); strings.Contains(text, "later") {
		t.Errorf("the interface has the task:\n%s", text)
	}
	for _, m.Sender = range []string{"", "other"} {
		wantError(t, send(m.Host, guest.InputCommand, `{"later":{"label":"a"}}`), `unknown command "later"; the machine has: run`)
	}
	wantError(t, send(m.Host, guest.InputQuery, `{"later":{"label":"a"}}`), "unknown query")
	wantEqual(t, m.runs, nil)
}

func TestACommandKnowsItsOrigin(t *testing.T) {
	m := newScripted(t)
	var seen []string
	m.steps["run"] = func(ctx *guest.Context) *Failure {
		user, _ := ctx.User()
		sender, _ := ctx.Sender()
		timer, _ := ctx.Timer()
		outcome, _ := ctx.Outcome()
		seen = append(seen, fmt.Sprintf("%q %q %d %d %d %d", user, sender, timer, outcome.ID, outcome.Code, len(outcome.Body)))
		return nil
	}
	m.Run(func(ctx *guest.Context) {
		ctx.After(time.Second, guest.Call("run"))
		ctx.Post("hook", 1, guest.Call("run"))
	})
	m.User = "ann"
	m.Command("run").Want(nil)
	m.Sender = "orders"
	m.Command("run").Want(nil)
	m.Advance(time.Second)
	m.End(2, guest.StatusRefused, 404, strings.Repeat("a", 70_000))
	wantEqual(t, seen, []string{`"ann" "" 0 0 0 0`, `"machine:orders" "orders" 0 0 0 0`, `"" "" 1 0 0 0`, `"" "" 0 2 404 65536`})
}

func TestARefusalUndoesEntriesCancellationsAndIDs(t *testing.T) {
	m := newScripted(t)
	m.Run(func(ctx *guest.Context) { ctx.After(time.Second, later("a")) })
	m.steps["run"] = func(ctx *guest.Context) *Failure {
		ctx.Cancel(1)
		ctx.Send("stock", m.take.Call(Take{}), nil)
		return refuse(ctx)
	}
	m.Command("run").WantFailure(Failure{Closed: true})
	m.Run(func(ctx *guest.Context) { ctx.Post("hook", nil, nil) })
	wantEqual(t, m.summary(), []string{"1 timer failed=false ", "2 webhook failed=false "})
}

func TestACrashingTimerIsRetriedAndThenKept(t *testing.T) {
	m := newScripted(t)
	m.steps["a"] = crash
	m.Run(func(ctx *guest.Context) { ctx.After(0, later("a")) })
	m.Advance(24 * time.Hour)
	wantEqual(t, m.runs[:4], []string{"a 0s", "a 1s", "a 3s", "a 7s"})
	wantEqual(t, m.runs[18:], []string{"a 7h8m15s", "a 8h8m15s"})
	wantEqual(t, m.summary(), []string{"1 timer failed=true the command crashed: oops"})
}

func TestARefusedTimerFailsAtOnceUnlessItRepeats(t *testing.T) {
	m := newScripted(t)
	m.steps["once"], m.steps["tick"] = refuse, refuse
	m.Run(func(ctx *guest.Context) {
		ctx.After(time.Second, later("once"))
		ctx.Every(2*time.Second, later("tick"))
	})
	m.Advance(5 * time.Second)
	wantEqual(t, m.runs, []string{"once 1s", "tick 2s", "tick 4s"})
	const reason = `refused with code 1: "closed"`
	wantEqual(t, m.summary(), []string{"1 timer failed=true " + reason, "2 timer failed=false " + reason})
}

func TestARepeatingTimerKeepsItsPhaseAndCanCancelItself(t *testing.T) {
	m := newScripted(t)
	m.steps["tick"] = crash
	m.Run(func(ctx *guest.Context) { ctx.Every(2*time.Second, later("tick")) })
	m.Advance(4 * time.Second)
	m.steps["tick"] = nil
	m.Advance(2 * time.Second)
	m.steps["tick"] = func(ctx *guest.Context) *Failure {
		id, _ := ctx.Timer()
		ctx.Cancel(id)
		return nil
	}
	m.Advance(time.Minute)
	wantEqual(t, m.runs, []string{"tick 2s", "tick 3s", "tick 5s", "tick 6s", "tick 8s"})
	wantEqual(t, m.Outbox(), nil)
}

func TestAReplyDecodesTheAnswerOrTheFailure(t *testing.T) {
	m := newScripted(t)
	var seen []string
	m.steps["reply"] = func(ctx *guest.Context) *Failure {
		outcome, _ := ctx.Outcome()
		answer, noAnswer := m.take.Answer(outcome)
		failure, mismatch := m.take.Failure(outcome)
		seen = append(seen, fmt.Sprint(answer, noAnswer, failure, mismatch != nil))
		return nil
	}
	m.Run(func(ctx *guest.Context) {
		for range 5 {
			ctx.Send("stock", m.take.Call(Take{"pen", 1}), later("reply"))
		}
	})
	wantEqual(t, m.Outbox()[0].Payload, `{"take":{"item-name":"pen","count":1}}`)
	guesttest.Answer(m.Host, 1, m.take, 9)
	guesttest.Refuse(m.Host, 2, m.take, Failure{Closed: true})
	m.End(3, guest.StatusRefused, guest.CodeFailure, `"newer"`)
	m.End(4, guest.StatusRefused, guest.CodeFailure, `7`)
	m.End(5, guest.StatusDenied, 0, "no right")
	wantEqual(t, seen, []string{
		`9 <nil> <nil> false`,
		`0 take ended as refused with code 1: "closed" &{{} true <nil>} false`,
		`0 take ended as refused with code 1: "newer" &{{newer} false <nil>} false`,
		`0 take ended as refused with code 1: 7 <nil> true`,
		`0 take ended as denied with code 0: no right <nil> false`,
	})
	wantEqual(t, m.Outbox(), nil)
}

func TestACrashingReplyIsRetriedWithItsOutcome(t *testing.T) {
	m := newScripted(t)
	m.steps["reply"] = crash
	m.Run(func(ctx *guest.Context) { ctx.PostRaw("hook", []byte("a=1"), later("reply")) })
	m.End(1, guest.StatusAnswered, 200, "fine")
	wantEqual(t, m.summary(), []string{"1 reply failed=false the command crashed: oops"})
	var outcome guest.Outcome
	m.steps["reply"] = func(ctx *guest.Context) *Failure {
		outcome, _ = ctx.Outcome()
		return nil
	}
	m.Advance(time.Second)
	wantEqual(t, outcome, guest.Outcome{ID: 1, Status: guest.StatusAnswered, Code: 200, Body: []byte("fine")})
	wantEqual(t, m.Outbox(), nil)
}

func TestWithoutAReplyOnlyAnAnswerRemovesTheEntry(t *testing.T) {
	m := newScripted(t)
	ping := guest.NewRemote[wit.None, wit.None, wit.None]("ping")
	if _, err := guest.Describe(); err != nil {
		t.Fatal(err)
	}
	m.Run(func(ctx *guest.Context) {
		ctx.Send("stock", ping.Call(wit.None{}), nil)
		ctx.Post("hook", Take{"pen", 1}, nil)
	})
	wantEqual(t, m.Outbox()[0].Payload+m.Outbox()[1].Payload, `{"ping":{}}{"item-name":"pen","count":1}`)
	guesttest.Answer(m.Host, 1, ping, wit.None{})
	m.End(2, guest.StatusRefused, 404, "gone")
	wantEqual(t, m.summary(), []string{"2 webhook failed=true refused with code 404: gone"})
}

func TestFailuresNameTheValueAndTheLimit(t *testing.T) {
	m := newScripted(t)
	m.OutboxBytes = 1000
	want := func(kind error, part string) func(guest.EntryID, error) {
		return func(_ guest.EntryID, err error) {
			t.Helper()
			wantEqual(t, errors.Is(err, kind), true)
			wantError(t, err, part)
		}
	}
	m.Run(func(ctx *guest.Context) {
		want(guest.ErrTooFar, "315360000001 ms: a timer")(ctx.After(3650*24*time.Hour+1, later("a")))
		want(guest.ErrTooFar, "3,650 days")(ctx.At(time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC), later("a")))
		want(guest.ErrTooLarge, "1048577 bytes")(ctx.PostRaw("hook", make([]byte, 1<<20+1), nil))
		want(guest.ErrTooLarge, "1 MiB")(ctx.PostRaw("hook", nil, later(strings.Repeat("a", 1<<20))))
		want(guest.ErrOutboxFull, "outbox_bytes")(ctx.PostRaw("hook", make([]byte, 897), nil))
		want(guest.ErrBadName, `"Stock"`)(ctx.Send("Stock", m.take.Call(Take{}), nil))
		want(guest.ErrBadName, "1 to 63")(ctx.Post(strings.Repeat("a", 64), 1, nil))
		ctx.PostRaw("hook", make([]byte, 896), nil)
	})
	wantEqual(t, m.summary(), []string{"1 webhook failed=false "})
}

func TestMistakesCrashWithARemedy(t *testing.T) {
	m := newScripted(t)
	guest.Task("first()", refuse)
	guest.Task("second()", refuse)
	for part, mistake := range map[string]func(ctx *guest.Context){
		"label: expected string, found int": func(*guest.Context) { guest.Call("later", 1) },
		"expected 1 arguments, found 0":     func(*guest.Context) { guest.Call("later") },
		"guest.Task or guest.Command":       func(*guest.Context) { guest.Call(crash) },
		"first and second have the same":    func(*guest.Context) { guest.Call(refuse) },
		"at least 1 ms":                     func(ctx *guest.Context) { ctx.Every(0, later("a")) },
		"a timer needs a command":           func(ctx *guest.Context) { ctx.After(0, nil) },
		"10001 outbox changes of one input,": func(ctx *guest.Context) {
			for range 10_001 {
				ctx.Cancel(1)
			}
		},
	} {
		m.steps["run"] = func(ctx *guest.Context) *Failure { mistake(ctx); return nil }
		wantError(t, send(m.Host, guest.InputCommand, `{"run":{}}`), "crashed", part)
	}
}

func TestBadTasksAndRemotesFailTheDescription(t *testing.T) {
	guest.Reset()
	guest.Command("run()", refuse, "")
	guest.Task("run()", refuse)
	guest.Task("count()", func(*guest.Context) int { return 1 })
	guest.NewRemote[string, wit.None, wit.None]("take")
	guest.NewRemote[Take, chan int, wit.None]("give")
	_, err := guest.Describe()
	wantError(t, err, "task run: the name is declared twice", "task count: a task has no answer",
		"remote command take: the arguments are string", "remote command give: parameter answer")
}
