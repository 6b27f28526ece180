package client

import (
	"context"
	"encoding/json"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// WatchOptions selects events. The zero value selects all future events.
type WatchOptions struct {
	// Key or Prefix selects events by their key.
	Key, Prefix string
	// From is the first revision. 1 is the beginning of the history, and 0 is now.
	From uint64
}

// Event is an event of a machine.
type Event[E any] struct {
	Position
	Time time.Time
	Key  string
	// Value is the typed event. An event that has no type leaves it zero, and has Bytes instead.
	Value E
	Bytes []byte
	// Deleted marks a deletion. Typed machines emit none.
	Deleted bool
}

// Watcher delivers events in order, without gaps or duplicates. When its node fails or falls silent, it resumes at
// another, for as long as its context lasts. Only Close may be called by several goroutines.
type Watcher[E any] struct {
	client *Client
	// parameters selects the events. Once a node has identified the machine, it also has that identity.
	parameters url.Values
	ctx        context.Context
	cancel     context.CancelFunc
	// id is the place of the next event.
	id     string
	stream *stream
	failed *Error
}

// Watch starts a watch, and returns when a node has accepted it. It lasts until the context ends or the watcher is
// closed. E is the machine's type of events, or wit.None. Generated clients call it.
func Watch[E any](ctx context.Context, c *Client, options WatchOptions) (*Watcher[E], error) {
	parameters := url.Values{}
	if options.Key != "" {
		parameters.Set("key", options.Key)
	}
	if options.Prefix != "" {
		parameters.Set("prefix", options.Prefix)
	}
	if options.From > 0 {
		parameters.Set("from", strconv.FormatUint(options.From, 10))
	}
	w := &Watcher[E]{client: c, parameters: parameters}
	w.ctx, w.cancel = c.whileOpen(ctx)
	opening, cancel := context.WithTimeout(w.ctx, c.config.Timeout)
	defer cancel()
	if failed := retry(opening, func(bool) *Error { return w.connect(opening) }); failed != nil {
		w.cancel()
		return nil, failed
	}
	return w, nil
}

// Close ends the watch.
func (w *Watcher[E]) Close() { w.cancel() }

// All iterates over the events. An error is the last item. Leaving the loop closes the watcher.
func (w *Watcher[E]) All() iter.Seq2[Event[E], error] {
	return func(yield func(Event[E], error) bool) {
		defer w.Close()
		for {
			if event, err := w.Next(); !yield(event, err) || err != nil {
				return
			}
		}
	}
}

// Next waits for the next event. An error ends the watch.
func (w *Watcher[E]) Next() (event Event[E], _ error) {
	if w.failed == nil {
		w.failed = retry(w.ctx, func(bool) (failed *Error) {
			if w.stream == nil {
				if failed = w.connect(w.ctx); failed != nil {
					failed.retry = failed.retry || failed.lacksToken
					return failed
				}
			}
			event, failed = w.receive()
			return failed
		})
	}
	if w.failed != nil {
		w.failed.MayBeApplied = false
		w.cancel()
		return Event[E]{}, w.failed
	}
	return event, nil
}

// connect makes one attempt to open a stream. The context limits only that.
func (w *Watcher[E]) connect(opening context.Context) *Error {
	path := withParameters(w.client.path("-/events"), w.parameters)
	request := request{method: http.MethodGet, path: path, header: http.Header{"Accept": {"text/event-stream"}}}
	if w.id != "" {
		request.header.Set("Last-Event-ID", w.id)
	}
	c := w.client
	return c.atNode(opening, request, func(address, token string) *Error {
		s, ready, failed := c.openStream(w.ctx, opening, route{address, token}, request)
		if failed != nil {
			return failed
		} else if ready.kind != "ready" || ready.id == "" {
			s.close()
			return noStream(address)
		}
		w.stream, w.id = s, ready.id
		if s.machine != "" {
			w.parameters.Set("_machine", s.machine)
		}
		return nil
	})
}

// receive reads the stream up to the next event.
func (w *Watcher[E]) receive() (Event[E], *Error) {
	for {
		message, failed := w.stream.read()
		if failed != nil {
			w.client.leave(w.ctx, w.stream, failed)
			w.stream = nil
			return Event[E]{}, failed
		}
		if message.id != "" {
			w.id = message.id
		}
		if message.kind == "" && message.data != nil {
			event, err := parseEvent[E](message.data)
			if err != nil {
				return event, &Error{Reason: ReasonBadResponse, Detail: "an event does not fit this client: " + err.Error()}
			}
			return event, nil
		}
	}
}

func parseEvent[E any](data []byte) (event Event[E], err error) {
	var sent struct {
		Revision  uint64 `json:",string"`
		Index     uint64 `json:",string"`
		TimeMs    int64  `json:"time-ms,string"`
		Kind, Key string
		KeyBytes  []byte `json:"key-base64"`
		Event     json.RawMessage
		Value     []byte
	}
	if err := json.Unmarshal(data, &sent); err != nil {
		return event, err
	}
	event = Event[E]{
		Position: Position{sent.Index, sent.Revision}, Time: time.UnixMilli(sent.TimeMs).UTC(),
		Key: sent.Key + string(sent.KeyBytes), Bytes: sent.Value, Deleted: sent.Kind == "delete",
	}
	if _, isNone := any(event.Value).(struct{}); isNone && sent.Event != nil {
		event.Bytes = sent.Event
	} else if sent.Event != nil {
		err = unmarshal(sent.Event, &event.Value)
	}
	return event, err
}
