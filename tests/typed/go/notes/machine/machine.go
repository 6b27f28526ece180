// Package machine is the machine of benches/notes.py.
package machine

import (
	"time"

	"statehouse.invalid/sdk/guest"
)

type Note struct {
	Owner, Title, Body string
	Done               bool
	Created            time.Time
}

var (
	notes   = guest.NewTable[uint32, Note]("notes")
	byOwner = guest.Index2(notes, func(n *Note) (*string, *time.Time) { return &n.Owner, &n.Created })
)

func init() {
	guest.Command("add(title, body)", add, "")
	guest.Query("newest(limit, before)", newest, "")
}

func add(ctx *guest.Context, title, body string) uint32 {
	user, _ := ctx.User()
	return notes.Insert(ctx, Note{Owner: user, Title: title, Body: body, Created: ctx.Time()})
}

func newest(view *guest.View, limit uint32, before *time.Time) (page []Note) {
	user, _ := view.User()
	rows, _ := byOwner.Equal(user).Between(nil, before).Reverse().Page(view, "", int(limit))
	for _, row := range rows {
		page = append(page, row.Value)
	}
	return page
}
