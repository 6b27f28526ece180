// Package machine writes its callers, arguments and rows into a global at every chance: for ../../../separation.py.
package machine

import (
	"math"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/wit"
)

type Failure struct {
	wit.Failure
	No bool
}

var (
	notes   = guest.NewTable[string, string]("notes")
	members = guest.NewTable[string, string]("members")
	ends    = guest.NewTable[string, uint64]("ends")

	seen []string
)

// note appends to the global, and returns all of it.
func note(texts ...string) []string {
	seen = append(seen, texts...)
	return seen
}

func init() {
	guest.Command("put(text)", func(ctx *guest.Context, text string) []string {
		user, _ := ctx.User()
		notes.Set(ctx, user, text)
		return note(user, text)
	}, "")
	guest.Command("anonymous-put(text)", func(_ *guest.Context, text string) []string { return note(text) }, "")
	guest.Command("printed(text)", func(_ *guest.Context, text string) { println(text) }, "")
	guest.Command("refused(text)", func(_ *guest.Context, text string) *Failure {
		note(text)
		return &Failure{No: true}
	}, "")
	guest.Command("join(user, role, until)", func(ctx *guest.Context, user, role string, until uint64) {
		members.Set(ctx, user, role)
		ends.Set(ctx, user, until)
	}, "")
	guest.Command("leave(user)", func(ctx *guest.Context, user string) {
		members.Delete(ctx, user)
		ends.Delete(ctx, user)
	}, "")
	guest.Command("announce(text)", func(ctx *guest.Context, text string) { notes.Set(ctx, "staff", text) }, "")
	guest.Query("mine()", func(view *guest.View) []string {
		user, _ := view.User()
		text, _ := notes.Get(view, user)
		return note(user, text)
	}, "")
	guest.Query("echo(text)", func(_ *guest.View, text string) []string { return note(text) }, "")
	guest.Query("checked()", func(view *guest.View) []string {
		user, _ := view.User()
		role, _ := members.Get(view, user)
		return note(user, role)
	}, "")
	guest.SharedQuery("board(text)", roleOf, board, "")
	guest.SharedQuery("nosy()", func(*guest.View) bool { return true }, func(view *guest.SharedView, _ bool) string {
		user, _ := (*guest.View)(view).User()
		return user
	}, "")
}

func roleOf(view *guest.View, text string) (string, bool) {
	user, _ := view.User()
	note(user, text)
	role, isMember := members.Get(view, user)
	endMs, _ := ends.Get(view, user)
	return role, isMember && view.IsBefore(time.UnixMilli(int64(min(endMs, math.MaxInt64))))
}

func board(view *guest.SharedView, role, text string) []string {
	var announcement string
	if role == "staff" {
		announcement, _ = notes.Get(view, "staff")
	}
	return note(role, text, announcement)
}
