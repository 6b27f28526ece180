package guest_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/guest/guesttest"
)

const replayPath = "testdata/replay.jsonl"

// declareReplayed declares the machine of the replay file, and returns the file's text.
func declareReplayed(t *testing.T) string {
	guest.Reset()
	accounts := guest.NewTable[string, int32]("accounts")
	guest.Command("add(account, amount)", func(ctx *guest.Context, account string, amount int32) (int32, *int32) {
		if amount == 666 {
			panic("a rare amount")
		}
		balance, _ := accounts.Get(ctx, account)
		accounts.Set(ctx, account, balance+amount)
		if balance+amount < 0 {
			return 0, &balance
		}
		return balance + amount, nil
	}, "")
	guest.Command("context()", func(ctx *guest.Context) string {
		user, _ := ctx.User()
		age, _ := guest.Claim[uint8](ctx, "age")
		user += fmt.Sprintf("/%s/%d", ctx.Roles()[0], age)
		timer, _ := ctx.Timer()
		left, _ := ctx.Remaining(3)
		return fmt.Sprintf("%d %d %s %d %d", ctx.Index(), ctx.Time().UnixMilli(), user, timer, left.Milliseconds())
	}, "")
	guest.Query("count(after)", func(view *guest.View, after string) int { return len(accounts.Page(view, &after, 9)) }, "")
	guest.OnLeaseEnd(func(ctx *guest.Context, _ guest.Lease, keys []string) { accounts.Delete(ctx, keys[0]) })
	file, err := os.ReadFile(replayPath)
	if err != nil {
		t.Fatal(err)
	}
	return string(file)
}

// fatalCatcher turns the end of a test into a panic.
type fatalCatcher struct{ testing.TB }

func (fatalCatcher) Fatalf(format string, arguments ...any) { panic(fmt.Errorf(format, arguments...)) }

func replayText(t *testing.T, text string, options ...guesttest.ReplayOption) (err error) {
	path := filepath.Join(t.TempDir(), "my replay.jsonl")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if reason := recover(); reason != nil {
			err = reason.(error)
		}
	}()
	guesttest.Replay(fatalCatcher{t}, path, options...)
	return nil
}

func TestATestGoesOnAfterAReplay(t *testing.T) {
	declareReplayed(t)
	host := guesttest.Replay(t, replayPath)
	host.Command("add", "ann", 1).Want(106)
	host.Command("add", "bob", 1).Want(14)
	host.Command("add", "yan", 1).Want(1)
	host.Query("count", "x").Want(1)
	wantError(t, send(host, guest.InputQuery, `{"count":{"after":"a"}}`), "the rows from", "machine replay --all-rows")
	if now, lease := host.Time().UnixMilli(), host.Grant(time.Second); now != 5_000 || lease != 4 {
		t.Errorf("got the time %d and the lease %d, want 5000 and 4", now, lease)
	}
}

func TestReplayFilesMayHaveABomCrlfBlankLinesAndUnknownParts(t *testing.T) {
	edit := strings.NewReplacer("\n", "\r\n \r\n", `{"end"`, "{\"later\":1}\n{\"end\"", `"offset"`, `"new": [], "offset"`)
	if err := replayText(t, "\uFEFF"+edit.Replace(strings.TrimSpace(declareReplayed(t)))); err != nil {
		t.Error(err)
	}
}

func TestFailuresOfAReplayNameTheLineAndTheCause(t *testing.T) {
	file := declareReplayed(t)
	for _, test := range [][]string{
		{":13}", ":666}", "line 12", `"amount":666`, "at index 43", "crashed: a rare amount"},
		{"105.0", "104", "was answered with `105`, but in production it was answered with `104`"},
		{`"code":1`, `"code":2`, "in production it was refused with code 2"},
		{`"ok":"null"`, `"ok":"1"`, "the end of lease 3", "The input at index 43 crashed in production"},
		{"state-full", "exhausted", `the key "accounts\x00eve\x00\x01", which the replay file lacks`},
		{`{"end":{"inputs":6}}`, "", "the file is cut off"},
		{file[len(file)-30:], "", "line 13 is not JSON"},
		{`"inputs":6`, `"inputs":7`, "has 6 inputs"},
		{`"format":1`, `"format":2`, "has format 2"},
		{"stored", "resident", "statehouse module run"},
		{"AAE=", "AA!=", "line 3: expected a string"},
		{file, "", "not a file of"},
		{file, "\xff\xfe{\x00", "save it as UTF-8"},
	} {
		wantError(t, replayText(t, strings.Replace(file, test[0], test[1], 1)), append(test[2:], "my replay.jsonl: ")...)
	}
}

func TestAReplayCanIgnoreOutcomesButNotCrashes(t *testing.T) {
	file := declareReplayed(t)
	if err := replayText(t, strings.Replace(file, "105.0", "104", 1), guesttest.IgnoreOutcomes); err != nil {
		t.Error(err)
	}
	wantError(t, replayText(t, strings.Replace(file, ":13}", ":666}", 1), guesttest.IgnoreOutcomes), "a rare amount")
}
