// Package machine takes orders, and keeps a stock of 10. The tests create one machine for each role.
package machine

import (
	"errors"
	"strconv"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/wit"
)

type Failure struct {
	wit.Failure
	TooFew *uint32
}

type Take struct {
	Order string
	Count uint32
}

type Charge struct{ Order string }

var taken = guest.NewTable[string, uint32]("taken")
var history = guest.NewTable[string, []string]("history")
var timers = guest.NewTable[string, guest.EntryID]("timers")
var remoteTake = guest.NewRemote[Take, uint32, Failure]("take")

func init() {
	guest.Command("take(order, count)", take, "Takes items from the stock, and returns how many are left.")
	guest.Command("place(order, stock, count)", place,
		"Reserves items in the machine `stock`. An order of more than 5 expires after 100 ms.")
	guest.Command("exceed()", exceed, "Exceeds three limits, and names the errors.")
	guest.Query("notes(order)", notes, "")
	guest.Task("reserved(order)", reserved)
	guest.Task("charged(order)", charged)
	guest.Task("expire(order)", expire)
}

func take(ctx *guest.Context, order string, count uint32) (uint32, *Failure) {
	total, _ := taken.Get(ctx, "total")
	left := 10 - total
	if count > left {
		return 0, &Failure{TooFew: &left}
	}
	taken.Set(ctx, "total", total+count)
	sender, _ := ctx.Sender()
	note(ctx, order, "taken by "+sender)
	return left - count, nil
}

func place(ctx *guest.Context, order, stock string, count uint32) {
	must(ctx.Send(stock, remoteTake.Call(Take{order, count}), guest.Call(reserved, order)))
	delay := time.Hour
	if count > 5 {
		delay = 100 * time.Millisecond
	}
	timers.Set(ctx, order, must(ctx.After(delay, guest.Call(expire, order))))
}

func reserved(ctx *guest.Context, order string) {
	outcome, _ := ctx.Outcome()
	if failure := must(remoteTake.Failure(outcome)); failure != nil {
		note(ctx, order, "only "+strconv.Itoa(int(*failure.TooFew))+" left")
		if timer, _ := timers.Get(ctx, order); ctx.Cancel(timer) {
			note(ctx, order, "cancelled")
		}
		return
	}
	note(ctx, order, "reserved, "+strconv.Itoa(int(must(remoteTake.Answer(outcome))))+" left")
	must(ctx.Post("payments", Charge{order}, guest.Call(charged, order)))
}

func charged(ctx *guest.Context, order string) {
	outcome, _ := ctx.Outcome()
	note(ctx, order, "payment: "+outcome.Status.String())
}

func expire(ctx *guest.Context, order string) {
	timer, _ := ctx.Timer()
	note(ctx, order, "expired by timer "+strconv.Itoa(int(timer)))
}

func exceed(ctx *guest.Context) (found []string) {
	if _, err := ctx.After(3651*24*time.Hour, guest.Call(expire, "")); errors.Is(err, guest.ErrTooFar) {
		found = append(found, "too-far")
	}
	if _, err := ctx.PostRaw("payments", make([]byte, 1<<20+1), nil); errors.Is(err, guest.ErrTooLarge) {
		found = append(found, "too-large")
	}
	if _, err := ctx.PostRaw("", nil, nil); errors.Is(err, guest.ErrBadName) {
		found = append(found, "bad-name")
	}
	return found
}

func notes(view *guest.View, order string) []string {
	found, _ := history.Get(view, order)
	return found
}

func note(ctx *guest.Context, order, text string) {
	history.Set(ctx, order, append(notes(&ctx.View, order), text))
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
