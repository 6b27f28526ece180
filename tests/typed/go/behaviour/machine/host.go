package machine

// This file has the functions of host.txt.

import (
	"strconv"
	"strings"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/wit"
)

var (
	notes = guest.NewTable[uint32, string]("notes")
	blobs = guest.NewTable[string, string]("blobs")
)

func declareHostFunctions() {
	guest.Command("grant(ms)", grant, "")
	guest.Command("attach(lease, key)", func(ctx *guest.Context, lease guest.Lease, key string) { check(ctx.Attach(lease, key)) }, "")
	guest.Command("revoke(lease)", func(ctx *guest.Context, lease guest.Lease) { check(ctx.Revoke(lease)) }, "")
	guest.Command("schedule(ms, repeats, text)", schedule, "")
	guest.Command("cancel(timer)", func(ctx *guest.Context, timer guest.EntryID) bool { return ctx.Cancel(timer) }, "")
	guest.Command("spend(what, count, size)", spend, "")
	guest.Command("sign-in()", func(ctx *guest.Context) string { return whoami(&ctx.View) }, "")
	guest.Query("noted()", noted, "")
	guest.Query("remaining(lease)", remaining, "")
	guest.Query("whoami()", whoami, "")
	guest.Command("charge(id, ms)", charge, "")
	guest.Task("charged()", charged)
	guest.Task("ring(text)", ring)
	guest.OnLeaseEnd(func(ctx *guest.Context, _ guest.Lease, keys []string) {
		notes.Insert(ctx, "ended:"+strings.Join(keys, ","))
	})
}

func check(ok bool) {
	if !ok {
		panic("the call has failed")
	}
}

func duration(ms uint64) time.Duration { return time.Duration(ms) * time.Millisecond }

func grant(ctx *guest.Context, ms uint64) guest.Lease {
	lease, err := ctx.Grant(duration(ms))
	check(err == nil)
	return lease
}

func schedule(ctx *guest.Context, ms uint64, repeats bool, text string) guest.EntryID {
	set := ctx.After
	if repeats {
		set = ctx.Every
	}
	timer, err := set(duration(ms), guest.Call(ring, text))
	check(err == nil)
	return timer
}

func ring(ctx *guest.Context, text string) *Failure {
	notes.Insert(ctx, text)
	check(text != "crash")
	if text == "whoami" {
		notes.Insert(ctx, whoami(&ctx.View))
	}
	if timer, _ := ctx.Timer(); text == "once" {
		ctx.Cancel(timer)
	} else if text == "refuse" {
		return &Failure{TooFew: new(int64)}
	}
	return nil
}

func spend(ctx *guest.Context, what string, count, size uint32) {
	text := strings.Repeat("x", int(size))
	for range count {
		switch what {
		case "keys":
			blobs.Set(ctx, text, "")
		case "values":
			blobs.Set(ctx, "", text)
		case "events":
			events.Emit(ctx, "", Event{Taken: new(int64)})
		case "leases":
			grant(ctx, 1000)
		case "timers":
			schedule(ctx, 1000, false, text)
		}
	}
}

func noted(view *guest.View) (texts []string) {
	for _, text := range notes.All(view) {
		texts = append(texts, text)
	}
	return texts
}

func remaining(view *guest.View, lease guest.Lease) *uint64 {
	if left, ok := view.Remaining(lease); ok {
		return wit.Some(uint64(left.Milliseconds()))
	}
	return nil
}

func whoami(view *guest.View) string {
	user, _ := view.User()
	name, _ := guest.Claim[string](view, "name")
	return user + "|" + strings.Join(view.Roles(), ",") + "|" + name
}

func charge(ctx *guest.Context, id string, ms uint64) guest.EntryID {
	sent, err := ctx.Request("billing", guest.Request{
		Method:   "POST",
		Path:     []string{"charges", id},
		Query:    guest.Pairs{{"for", id}},
		Headers:  guest.Pairs{{"idempotency-key", "k"}},
		Form:     guest.Pairs{{"note", id}, {"cents", "5"}},
		Deadline: duration(ms),
	}, guest.Call(charged))
	check(err == nil)
	return sent
}

func charged(ctx *guest.Context) {
	outcome, _ := ctx.Outcome()
	response, _ := ctx.Response()
	code, cut := strconv.Itoa(int(outcome.Code)), map[bool]string{true: "cut"}[response.IsCut]
	notes.Insert(ctx, strings.Join([]string{outcome.Status.String(), code, response.Headers.Get("etag"), cut, outcome.Text()}, "|"))
}
