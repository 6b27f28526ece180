package guest

// Queries whose answers a node may reuse get a blank position, and ask for its parts by reserved keys.

import (
	"math"
	"strconv"
	"time"
)

// observeQuery asks whether the library can take a blank position.
const observeQuery = `{"$observe":{}}`

// ask returns the node's reply, or nothing if the node does not observe this input.
func (v *View) ask(question string) string {
	if v.input.Revision != 0 || v.input.Kind != InputQuery {
		return ""
	}
	reply, _ := v.host.Get([]byte("\x00?" + question))
	return string(reply)
}

// position returns a part of the input's position.
func (v *View) position(name string, given uint64) uint64 {
	if digits := v.ask(name); digits != "" {
		return must(strconv.ParseUint(digits, 10, 64))
	}
	return given
}

// IsBefore reports whether the log's clock is before a time. Unlike a query that calls [View.Time], one that only asks
// this can be reused until that time.
func (v *View) IsBefore(end time.Time) bool {
	endMs := ceilingMs(end)
	if reply := v.ask("before:" + strconv.FormatUint(endMs, 10)); reply != "" {
		return reply == "true"
	}
	return v.position("time", v.input.TimeMs) < endMs
}

// ceilingMs rounds a time up to the log's clock, within the range of that clock.
func ceilingMs(t time.Time) uint64 {
	if t.Unix() < 0 {
		return 0
	} else if t.Unix() >= math.MaxInt64/1000 {
		return math.MaxInt64
	}
	return uint64(t.Add(time.Millisecond - 1).UnixMilli())
}
