package guest

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// Pairs are names with their values: Pairs{{"limit", "10"}}.
type Pairs [][2]string

// Get returns the first value of a name, whatever its case, or else "".
func (p Pairs) Get(name string) string {
	for _, pair := range p {
		if strings.EqualFold(pair[0], name) {
			return pair[1]
		}
	}
	return ""
}

// Request is an HTTP request below a destination. It has at most one of JSON, Form and Body.
type Request struct {
	// Method is GET if it is empty.
	Method string
	// Path has the segments below the destination's URL.
	Path           []string
	Query, Headers Pairs
	// JSON is encoded as by [Context.Post].
	JSON any
	Form Pairs
	Body []byte
	// Deadline is the time for all attempts, or a minute if it is 0.
	Deadline time.Duration
}

// Response has the parts of a response that its [Outcome] lacks.
type Response struct {
	// Headers is empty without a final response.
	Headers Pairs
	// IsCut says that the body or the headers exceeded their limit. The status is then never [StatusAnswered].
	IsCut bool
}

// Requests has the interface requests of machine.wit. A [Host] implements it, and gets JSON and Form in the Body.
type Requests interface {
	StartRequest(destination string, request Request, deadlineMs uint64, reply []byte) (EntryID, error)
	CurrentResponse() (response Response, ok bool)
}

func (c *Context) requests() Requests {
	requests, ok := c.host.(Requests)
	if !ok {
		panic("the project's bindings lack the interface requests: run `statehouse module update`")
	}
	return requests
}

// Response returns the rest of the outcome, if this command is the reply of a request.
func (c *Context) Response() (response Response, ok bool) { return c.requests().CurrentResponse() }

// Request sends a request, and repeats it until it gets a final response or its deadline. Then this machine receives the
// reply. It panics without a reply, with several bodies, or with text that is not UTF-8.
func (c *Context) Request(destination string, request Request, reply *LocalCall) (EntryID, error) {
	if reply == nil {
		panic("a request needs a reply: pass the result of guest.Call")
	}
	request.Method, request.Deadline = cmp.Or(request.Method, "GET"), cmp.Or(request.Deadline, time.Minute)
	request.encodeBody()
	checkTexts(request.Method)
	checkTexts(request.Path...)
	for _, pair := range slices.Concat(request.Query, request.Headers) {
		checkTexts(pair[:]...)
	}
	start := func(target string, _, command []byte) (EntryID, error) {
		return c.requests().StartRequest(target, request, milliseconds(request.Deadline), command)
	}
	id, err := deliver(start, destination, request.Body, reply)
	c.journal.noteFinal(err == nil, "sent a request")
	return id, err
}

func (r *Request) encodeBody() {
	switch {
	case r.JSON != nil && r.Form != nil || r.Body != nil && (r.JSON != nil || r.Form != nil):
		panic("a request takes only one of JSON, Form and Body")
	case r.JSON != nil:
		r.Body = outgoingJSON(r.JSON, "Body")
	case r.Form != nil:
		for at, pair := range r.Form {
			if at > 0 {
				r.Body = append(r.Body, '&')
			}
			r.Body = appendPercentEncoded(append(appendPercentEncoded(r.Body, pair[0]), '='), pair[1])
		}
		if r.Headers.Get("content-type") == "" {
			r.Headers = slices.Concat(r.Headers, Pairs{{"content-type", "application/x-www-form-urlencoded"}})
		}
	}
	r.JSON, r.Form = nil, nil
}

// appendPercentEncoded avoids net/url, which would add fmt to each machine.
func appendPercentEncoded(out []byte, text string) []byte {
	const unreserved = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz-._~"
	for _, b := range []byte(text) {
		if strings.IndexByte(unreserved, b) >= 0 {
			out = append(out, b)
		} else {
			out = append(out, '%', unreserved[b>>4], unreserved[b&15])
		}
	}
	return out
}

func checkTexts(texts ...string) {
	for _, text := range texts {
		if !utf8.ValidString(text) {
			panic("a request's text " + strconv.Quote(text[:min(len(text), 80)]) + " is not UTF-8: encode it")
		}
	}
}
