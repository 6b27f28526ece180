package guest

// This file deletes the entries of former indexes, gradually, because the host limits the keys that one input deletes.

import (
	"cmp"
	"slices"
)

// A sweep ends after this many entries, or bytes of them.
const (
	sweepEntriesMax = 1000
	sweepBytes      = 1 << 20
)

type droppedIndex struct{ Table, Definition string }

func (d droppedIndex) isDeclared() bool {
	t := findStored(d.Table)
	return t != nil && slices.ContainsFunc(t.newPass().Indexes, func(i IndexDefinition) bool { return i.Definition == d.Definition })
}

// dropUndeclared deletes the marks and counts that the module does not declare, and returns all indexes to sweep.
func (p *indexing) dropUndeclared(ctx *Context) (dropped []droppedIndex) {
	if p.Dropped != nil {
		dropped = slices.DeleteFunc(*p.Dropped, droppedIndex.isDeclared)
	}
	for _, recorded := range p.Tables {
		for _, i := range recorded.Indexes {
			if d := (droppedIndex{recorded.Table, i.Definition}); !d.isDeclared() {
				ctx.write(readyKey(d.Table, d.Definition), nil)
				dropped = append(dropped, d)
			}
		}
		if t := findStored(recorded.Table); recorded.Counted && (t == nil || !t.isCounted) {
			ctx.write(countKey(recorded.Table), nil)
		}
	}
	slices.SortFunc(dropped, func(a, b droppedIndex) int {
		return cmp.Or(cmp.Compare(a.Table, b.Table), cmp.Compare(a.Definition, b.Definition))
	})
	return dropped
}

// sweep deletes some entries of these indexes, and records those that have more.
func (p *indexing) sweep(ctx *Context, dropped []droppedIndex) {
	for entriesLeft, bytesLeft := sweepEntriesMax, sweepBytes; len(dropped) > 0 && entriesLeft > 0 && bytesLeft > 0; {
		prefix := entriesPrefix(dropped[0].Table, dropped[0].Definition)
		entries := ctx.host.Scan(prefix, prefixEnd(prefix), uint32(entriesLeft), false)
		for _, entry := range entries {
			entriesLeft, bytesLeft = entriesLeft-1, bytesLeft-len(entry.Key)
		}
		if len(entries) > 0 {
			ctx.deleteSpan(prefix, successor(entries[len(entries)-1].Key))
		}
		if len(ctx.host.Scan(prefix, prefixEnd(prefix), 1, false)) > 0 {
			break
		}
		dropped = dropped[1:]
	}
	p.Dropped = someIf(len(dropped) > 0, dropped)
}
