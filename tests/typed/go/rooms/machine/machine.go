// Package machine has chat rooms for members.
package machine

import (
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/wit"
)

type Failure struct {
	wit.Failure
	MembersOnly *uint32
}

var (
	messages = guest.NewTable[uint64, string]("messages")
	// members has the room of each user.
	members = guest.NewTable[string, uint32]("members")
)

func isMember(view *guest.View, room uint32) bool {
	user, _ := view.User()
	joined, ok := members.Get(view, user)
	return ok && joined == room
}

func init() {
	guest.Command("post(room, number, text)", func(ctx *guest.Context, room, number uint32, text string) {
		messages.Set(ctx, uint64(room)<<32|uint64(number), text)
	}, "")
	guest.Command("join(room, user)", func(ctx *guest.Context, room uint32, user string) { members.Set(ctx, user, room) }, "")
	guest.Command("leave(room, user)", func(ctx *guest.Context, _ uint32, user string) { members.Delete(ctx, user) }, "")
	guest.SharedQuery("private(room, limit)", admit, private, "")
	guest.Query("checked(room, limit)", func(view *guest.View, room, limit uint32) ([]string, *Failure) {
		if !isMember(view, room) {
			return nil, &Failure{MembersOnly: &room}
		}
		return private(view.Shared(), true, room, limit)
	}, "")
	guest.Query("impure()", func(*guest.View) bool {
		errors.ErrUnsupported = errors.New("x")
		return errors.ErrUnsupported.Error() == "x"
	}, "")
	guest.Query("filtered()", func(view *guest.View) bool { return isMember(view, 9) }, "")
	guest.Query("volatile(source)", volatile, "")
}

func admit(view *guest.View, room, _ uint32) (bool, *Failure) {
	if !isMember(view, room) {
		return false, &Failure{MembersOnly: &room}
	}
	return true, nil
}

func private(view *guest.SharedView, _ bool, room, limit uint32) (texts []string, failure *Failure) {
	for key, text := range messages.All(view) {
		if uint32(key>>32) == room {
			texts = append(texts, text)
		}
	}
	slices.Reverse(texts)
	return texts[:min(len(texts), int(limit))], nil
}

func volatile(view *guest.View, source string) float64 {
	switch source {
	case "time":
		return float64(view.Time().UnixMilli())
	case "index":
		return float64(view.Index())
	case "revision":
		return float64(view.Revision())
	case "clock":
		return float64(time.Now().UnixMilli())
	case "elapsed":
		return float64(time.Since(time.Unix(0, 0)).Milliseconds())
	}
	return rand.Float64()
}
