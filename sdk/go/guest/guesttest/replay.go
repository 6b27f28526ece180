package guesttest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
	"os"
	"reflect"
	"slices"
	"testing"

	"statehouse.invalid/sdk/guest"
)

const replayFormat = 1

// ReplayOption changes how [Replay] plays a file.
type ReplayOption uint8

// IgnoreOutcomes accepts answers and refusals that differ from those in production. A crash still fails.
const IgnoreOutcomes ReplayOption = 1

// Replay plays a file of `statehouse machine replay`, and returns the host with the resulting state.
//
// It ends the test if an input crashes, or if an input that was answered or refused in production ends differently. An
// input that crashed in production may end with any answer or refusal. Reading a row that the file lacks is a crash, also
// afterwards.
func Replay(t testing.TB, path string, options ...ReplayOption) *Host {
	t.Helper()
	p := player{Host: NewEmpty(t), compares: !slices.Contains(options, IgnoreOutcomes)}
	if err := p.playFile(path); err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	return p.Host
}

// line is a line of a replay file. At most one of its exported fields is set.
type line struct {
	number int
	Replay *struct {
		Format               int
		World                string
		From, Time, Revision uint64 `json:",string"`
		LastLease            uint64 `json:"last_lease,string"`
		LastEntry            uint64 `json:"last_entry,string"`
	}
	Row *struct {
		Key, Value blob
	}
	Span  *span
	Lease *struct {
		ID, End uint64 `json:",string"`
		Keys    []blob
	}
	Input *recordedInput
	End   *struct{ Inputs int }
}

type recordedInput struct {
	caller
	Index, Time, Revision uint64 `json:",string"`
	Outcome               struct {
		Ok      blob
		Refused *guest.Refusal
		Host    string
	}
	Command, Created blob
	Origin           struct {
		Timer   *uint64 `json:",string"`
		Machine string
		Reply   *struct {
			ID       uint64 `json:",string"`
			Status   string
			Code     uint32
			Body     blob
			Response *struct {
				Headers guest.Pairs
				IsCut   bool `json:"is_cut"`
			}
		}
	}
	LeaseEnded *struct {
		Lease uint64 `json:",string"`
		Keys  []blob
	} `json:"lease_ended"`
	Upgraded *struct {
		Previous string
		Argument blob
	}
}

// blob is a JSON string or {"base64": "..."}. It is nil only if it is null or absent.
type blob []byte

func (b *blob) UnmarshalJSON(data []byte) error {
	if string(data) == "null" {
		return nil
	}
	var text string
	if json.Unmarshal(data, &text) == nil {
		*b = append(blob{}, text...)
		return nil
	}
	var encoded struct{ Base64 []byte }
	if json.Unmarshal(data, &encoded) != nil || encoded.Base64 == nil {
		return fmt.Errorf(`expected a string or {"base64": "..."}, found %.40s`, data)
	}
	*b = encoded.Base64
	return nil
}

// readLines parses a file, and checks that it is whole.
func readLines(file []byte) (lines []line, err error) {
	if bytes.HasPrefix(file, []byte("\xff\xfe")) || bytes.HasPrefix(file, []byte("\xfe\xff")) {
		return nil, errors.New("the file is in UTF-16: save it as UTF-8")
	}
	inputs, announced := 0, -1
	for at, text := range bytes.Split(bytes.TrimPrefix(file, []byte("\uFEFF")), []byte("\n")) {
		if len(bytes.TrimSpace(text)) == 0 {
			continue
		}
		if !json.Valid(text) {
			return nil, fmt.Errorf("line %d is not JSON: the file is cut off, or is not a replay file", at+1)
		}
		next := line{number: at + 1}
		if err := json.Unmarshal(text, &next); err != nil {
			return nil, fmt.Errorf("line %d: %w", next.number, err)
		}
		if next.Input != nil {
			inputs++
		} else if next.End != nil {
			announced = next.End.Inputs
		}
		lines = append(lines, next)
	}
	switch {
	case len(lines) == 0 || lines[0].Replay == nil:
		return nil, errors.New("this is not a file of `statehouse machine replay`")
	case lines[0].Replay.Format != replayFormat:
		return nil, fmt.Errorf("the file has format %d, but this library reads %d: update the library",
			lines[0].Replay.Format, replayFormat)
	case lines[0].Replay.World != "stored":
		return nil, errors.New("the machine is resident: play the file with `statehouse module run`")
	case announced < 0:
		return nil, errors.New("the file is cut off, since it has no line `end`: write it again")
	case announced != inputs:
		return nil, fmt.Errorf("the file has %d inputs, but its line `end` says %d", inputs, announced)
	}
	return lines, nil
}

type player struct {
	*Host
	compares bool
	// firstMended is the index of the first input that crashed in production and was answered now.
	firstMended uint64
}

func (p *player) playFile(path string) error {
	file, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	lines, err := readLines(file)
	if err != nil {
		return err
	}
	p.load(lines)
	for _, line := range lines {
		if line.Input == nil {
			continue
		}
		if err := p.play(line.Input); err != nil {
			return fmt.Errorf("line %d: %w", line.number, err)
		}
	}
	return nil
}

// load builds the state before the first input.
func (p *player) load(lines []line) {
	s, header := &p.state, lines[0].Replay
	p.index, p.timeMs, s.revision = max(header.From, 1)-1, header.Time, header.Revision
	s.lastLease, s.lastEntry = header.LastLease, guest.EntryID(header.LastEntry)
	s.coverage = &coverage{absent: map[string]bool{}}
	for _, line := range lines {
		switch row, found := line.Row, line.Lease; {
		case row != nil && row.Value == nil:
			s.coverage.absent[string(row.Key)] = true
		case row != nil:
			s.rows = append(s.rows, guest.Pair{Key: row.Key, Value: row.Value})
		case line.Span != nil:
			s.coverage.spans = append(s.coverage.spans, *line.Span)
		case found != nil:
			// The time to live is unknown, so a renewal gives the lease the time that it has left now.
			s.leases[found.ID] = lease{ttlMs: max(found.End, p.timeMs) - p.timeMs, deadlineMs: found.End, ofClient: true}
			for _, key := range found.Keys {
				s.attached[string(key)] = found.ID
			}
		}
	}
	slices.SortFunc(s.rows, func(a, b guest.Pair) int { return bytes.Compare(a.Key, b.Key) })
}

func (p *player) play(recorded *recordedInput) error {
	p.index, p.timeMs, p.state.revision = max(recorded.Index, 1)-1, recorded.Time, max(recorded.Revision, 1)-1
	input, fired, err := p.prepare(recorded)
	outcome := recorded.Outcome
	hasCrashed := outcome.Host == "trapped" || outcome.Host == "exhausted"
	if err != nil || outcome.Host != "" && !hasCrashed {
		return err
	} else if !hasCrashed && outcome.Ok == nil && outcome.Refused == nil {
		return errors.New("the input has no outcome")
	}
	p.replayed, p.Sender = &recorded.caller, recorded.Origin.Machine
	answer, err := p.send(input, fired)
	p.replayed, p.Sender = nil, ""

	name := fmt.Sprintf("the input %#.500q at index %d", input.Bytes, recorded.Index)
	if input.Kind == guest.InputLeaseEnded {
		name = fmt.Sprintf("the end of lease %d at index %d", input.Lease, recorded.Index)
	}
	refusal, isRefused := err.(*guest.Refusal)
	if err != nil && !isRefused {
		return fmt.Errorf("%s: %w", name, err)
	}
	if hasCrashed && !isRefused && p.firstMended == 0 {
		p.firstMended = recorded.Index
	}
	now, then := endingOf(answer, refusal), endingOf(outcome.Ok, outcome.Refused)
	if hasCrashed || !p.compares || now.matches(then) {
		return nil
	}
	cause := ""
	if p.firstMended > 0 {
		cause = fmt.Sprintf(". The input at index %d crashed in production, but has taken effect now", p.firstMended)
	}
	return fmt.Errorf("%s was %v, but in production it was %v%s. If that is intended, pass guesttest.IgnoreOutcomes",
		name, now, then, cause)
}

// prepare does what a node does before it calls the machine, and returns the input with its timer or reply.
func (p *player) prepare(recorded *recordedInput) (input guest.Input, fired *Entry, err error) {
	switch ended, upgrade := recorded.LeaseEnded, recorded.Upgraded; {
	case ended != nil:
		(&call{state: &p.state}).removeLease(ended.Lease)
		input = guest.Input{Kind: guest.InputLeaseEnded, Lease: ended.Lease}
		for _, key := range ended.Keys {
			input.Keys = append(input.Keys, key)
		}
		return input, nil, nil
	case upgrade != nil:
		return guest.Input{Kind: guest.InputUpgraded, Previous: upgrade.Previous, Bytes: upgrade.Argument}, nil, nil
	case recorded.Created != nil:
		return guest.Input{Kind: guest.InputCreated, Bytes: recorded.Created}, nil, nil
	case recorded.Command == nil:
		return input, nil, errors.New("the input has none of command, lease_ended, created and upgraded")
	}
	if timer := recorded.Origin.Timer; timer != nil {
		fired = &Entry{ID: guest.EntryID(*timer), Kind: KindTimer}
	} else if reply := recorded.Origin.Reply; reply != nil {
		outcome := guest.Outcome{ID: guest.EntryID(reply.ID), Code: reply.Code, Body: reply.Body}
		for outcome.Status.String() != reply.Status {
			if outcome.Status++; outcome.Status > guest.StatusUnknown {
				return input, nil, fmt.Errorf("a reply has the unknown status %q", reply.Status)
			}
		}
		fired = &Entry{ID: outcome.ID, Kind: KindReply, outcome: outcome, response: (*guest.Response)(reply.Response)}
	}
	if fired != nil {
		entry := p.state.entries[fired.ID]
		p.state.removeEntry(fired.ID)
		if entry.Interval > 0 {
			entry.Due = entry.start.Add((p.Time().Sub(entry.start)/entry.Interval + 1) * entry.Interval)
			p.state.putEntry(entry)
		}
	}
	return guest.Input{Kind: guest.InputCommand, Bytes: recorded.Command}, fired, nil
}

// ending is an answer, whose code is 0, or a refusal.
type ending struct {
	code uint32
	data []byte
}

func endingOf(answer []byte, refusal *guest.Refusal) ending {
	if refusal != nil {
		return ending{refusal.Code, []byte(refusal.Message)}
	}
	return ending{0, answer}
}

func (e ending) String() string {
	if e.code != 0 {
		return fmt.Sprintf("refused with code %d: %#.500q", e.code, e.data)
	}
	return fmt.Sprintf("answered with %#.500q", e.data)
}

// matches compares JSON as values, and anything else as bytes. Answers without a value match, because the libraries differ
// in whether the end of a lease answers null.
func (e ending) matches(other ending) bool {
	return e.code == other.code && (bytes.Equal(e.data, other.data) || reflect.DeepEqual(valueOf(e.data), valueOf(other.data)))
}

func valueOf(data []byte) (value any) {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	if err := decoder.Decode(&value); err != io.EOF && !json.Valid(data) {
		return data
	}
	return withCanonicalNumbers(value)
}

// withCanonicalNumbers gives equal numbers equal text, without rounding integers of 64 bits.
func withCanonicalNumbers(value any) any {
	switch value := value.(type) {
	case json.Number:
		if number, _, err := big.ParseFloat(string(value), 10, 128, big.ToNearestEven); err == nil {
			return json.Number(number.Text('p', 0))
		}
	case []any:
		for at, item := range value {
			value[at] = withCanonicalNumbers(item)
		}
	case map[string]any:
		for name, item := range value {
			value[name] = withCanonicalNumbers(item)
		}
	}
	return value
}

// coverage has the keys that are known to be absent after a replay, unless they have a row.
type coverage struct {
	absent map[string]bool
	spans  []span
}

// span has the keys from Start up to End, or to the last key if End is nil.
type span struct{ Start, End blob }

// successor returns the smallest key after a key.
func successor(key []byte) []byte { return append(slices.Clip(key), 0) }

// checkKnown crashes the input if a read of this span depends on rows that a replay file lacks.
func (c *call) checkKnown(start, end []byte) {
	for key := start; c.coverage != nil && bytes.Compare(key, end) < 0; {
		if _, found := c.search(key); found || c.coverage.absent[string(key)] {
			key = successor(key)
			continue
		}
		at := slices.IndexFunc(c.coverage.spans, func(s span) bool {
			return bytes.Compare(s.Start, key) <= 0 && (s.End == nil || bytes.Compare(key, s.End) < 0)
		})
		if at < 0 {
			what := "the rows from"
			if bytes.Equal(end, successor(start)) {
				what = "the key"
			}
			c.unknownRead = fmt.Sprintf("the machine reads %s %q, which the replay file lacks: write the file with "+
				"`statehouse machine replay --all-rows`", what, key)
			panic(c.unknownRead)
		}
		if key = c.coverage.spans[at].End; key == nil {
			return
		}
	}
}
