package client_test

import (
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"statehouse.invalid/sdk/client"
	"statehouse.invalid/sdk/wit"
)

// liveRequest is a request for a stream, which the test answers.
type liveRequest struct {
	Calls  []struct{ ID, Hash string }
	token  string
	blocks chan string
	closed <-chan struct{}
}

// send answers the calls with these ids.
func (r liveRequest) send(index, status int, body string, ids ...string) {
	var answers []string
	for _, id := range ids {
		answers = append(answers, fmt.Sprintf(`{"id":%q,"hash":"h%d","status":%d,"body":%s}`, id, index, status, body))
	}
	r.blocks <- fmt.Sprintf(`data: {"index":"%d","answers":[%s]}`, index, strings.Join(answers, ","))
}

func (r liveRequest) fail(reason string, retry bool) {
	r.blocks <- fmt.Sprintf("event: problem\n"+`data: {"reason":%q,"applied":"no","retry":%v}`, reason, retry)
}

// liveNode returns a client of a mock node that denies sessions, and answers commands with a key at the index 9.
func liveNode(t *testing.T, config client.Config) (*client.Client, chan liveRequest) {
	t.Parallel()
	requests := make(chan liveRequest, 1000)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		request := liveRequest{token: r.Header.Get("Authorization"), blocks: make(chan string, 9), closed: r.Context().Done()}
		body, _ := io.ReadAll(r.Body)
		if r.Header.Get("Idempotency-Key") != "" {
			answer("1")(w, r)
			return
		} else if json.Unmarshal(body, &request); request.Calls == nil {
			problem("PERMISSION_DENIED", "no", false)(w, r)
			return
		}
		w.Header().Set("Content-Type", "text/event-stream")
		for requests <- request; ; w.(http.Flusher).Flush() {
			select {
			case block := <-request.blocks:
				io.WriteString(w, block+"\n\n")
			case <-request.closed:
				return
			}
		}
	}))
	t.Cleanup(server.Close)
	config.Addresses, config.AttemptTimeout, config.WatchSilence = []string{server.URL}, time.Hour, time.Hour
	return connect(t, config), requests
}

func total(t *testing.T, c *client.Client, of int) *client.Subscription[int64] {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return client.Subscribe[int64, failure](ctx, c.Live(), "total", []wit.Argument{{Name: "of", Value: int32(of)}})
}

func wantAnswer(t *testing.T, next func() (int64, error), want int64) {
	t.Helper()
	if got, err := next(); got != want || err != nil {
		t.Fatalf("got %d, %v, want %d", got, err, want)
	}
}

func TestARefusalIsAnAnswerAndEqualSubscriptionsShareACall(t *testing.T) {
	c, requests := liveNode(t, client.Config{})
	quick, slow := total(t, c, 1), total(t, c, 1)
	r := <-requests
	r.send(1, 422, `{"reason":"REFUSED","applied":"no","code":1,"error":{"too-little":"4"}}`, "1")
	var refusal *client.Refusal[failure]
	if _, err := quick.Next(); !errors.As(err, &refusal) || *refusal.Value.TooLittle != 4 || quick.Err() != nil {
		t.Fatal(err)
	}
	r.send(2, 200, `"7"`, "1")
	wantAnswer(t, quick.Next, 7)
	quick.Close()
	wantAnswer(t, slow.Next, 7)
	slow.Close()
	<-r.closed
	for _, err := range slow.All() {
		wantError(t, err, client.ReasonCanceled, false)
	}
}

func TestCatchingUpOpensANewStreamAndIgnoresTheFormer(t *testing.T) {
	c, requests := liveNode(t, client.Config{})
	s, former := total(t, c, 1), <-requests
	former.send(1, 200, "1", "1")
	wantAnswer(t, s.Next, 1)
	wantSum(t, c, 1)
	go func() {
		r := <-requests
		former.send(9, 200, "2", "1")
		time.Sleep(20 * time.Millisecond)
		r.send(10, 200, "3", "1")
	}()
	if err := c.Live().CaughtUp(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantAnswer(t, s.Latest, 3)
	<-former.closed
}

func TestALimitEndsOnlyTheNewSubscription(t *testing.T) {
	c, requests := liveNode(t, client.Config{})
	kept := total(t, c, 1)
	(<-requests).send(1, 200, "1", "1")
	wantAnswer(t, kept.Next, 1)
	refused := total(t, c, 2)
	for range 2 {
		(<-requests).fail("LIMIT_REACHED", false)
	}
	_, err := refused.Next()
	wantError(t, err, client.ReasonLimitReached, false)
	r := <-requests
	if r.send(2, 200, "2", "1"); fmt.Sprint(r.Calls) != "[{1 h1}]" {
		t.Fatal(r.Calls)
	}
	wantAnswer(t, kept.Next, 2)
	r.fail("PERMISSION_DENIED", false)
	kept.Next()
	wantError(t, kept.Err(), client.ReasonPermissionDenied, false)
}

func TestASubscriptionOutlastsItsTokenAndItsProviderButNotItsUser(t *testing.T) {
	signed := func(user string, number int) string {
		return fmt.Sprintf("statehouse-%064d0a03%x10%02d", number, user, number)
	}
	var asked atomic.Int32
	c, requests := liveNode(t, client.Config{TokenFunc: func(context.Context) (string, error) {
		return []string{signed("ann", 1), "", signed("ann", 2), signed("bob", 3)}[asked.Add(1)-1], nil
	}})
	s := total(t, c, 1)
	for number := 1; number <= 2; number++ {
		r := <-requests
		for ; r.token != "Bearer "+signed("ann", number); r = <-requests {
			r.fail("UNAUTHENTICATED", false)
		}
		r.send(number, 200, fmt.Sprint(number), "1")
		wantAnswer(t, s.Next, int64(number))
		r.fail("UNAUTHENTICATED", false)
	}
	(<-requests).fail("UNAUTHENTICATED", false)
	_, err := s.Next()
	wantError(t, err, client.ReasonUserChanged, false)
}

func TestAStreamHasAtMost256Calls(t *testing.T) {
	c, requests := liveNode(t, client.Config{})
	for of := range 300 {
		total(t, c, of)
	}
	for seen := map[string]bool{}; len(seen) < 300; {
		r := <-requests
		if r.send(1, 200, ""); len(r.Calls) > 256 {
			t.Fatal(len(r.Calls))
		}
		for _, call := range r.Calls {
			seen[call.ID] = true
		}
	}
}

func TestALostStreamIsStaleAndLeavesItsNodeEvenIfCallsHaveReturnedThere(t *testing.T) {
	lose, resumed := make(chan struct{}), make(chan struct{})
	unavailable := problem("UNAVAILABLE", "no", true)
	c := play(t, client.Config{},
		step{"0 POST -/live", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			io.WriteString(w, `data: {"index":"9","answers":[{"id":"1","hash":"h","status":200,"body":7}]}`+"\n\n")
			w.(http.Flusher).Flush()
			<-lose
		}},
		step{"0 POST add k", unavailable},
		step{"1 POST add k", unavailable},
		step{"0 POST add k", answer("1")},
		step{"1 POST -/live", func(w http.ResponseWriter, r *http.Request) { close(resumed); hang(w, r) }})
	answers := total(t, c, 1)
	wantAnswer(t, answers.Next, 7)
	wasStale := answers.IsStale()
	wantSum(t, c, 1, client.WithKey("k"))
	close(lose)
	select {
	case <-resumed:
	case <-time.After(time.Minute):
	}
	if wasStale || !answers.IsStale() {
		t.Errorf("stale before the loss: %v, and after it: %v", wasStale, answers.IsStale())
	}
}

func TestAPatchChangesTheLastAnswerAndOneThatDoesNotFitCausesAWholeAnswer(t *testing.T) {
	c, requests := liveNode(t, client.Config{})
	s, r := total(t, c, 1), <-requests
	send := func(hash, members, data string) {
		r.blocks <- fmt.Sprintf(`data: {"index":"1","answers":[{"id":"1","hash":%q,"status":200,%s,"data":%q}]}`,
			hash, members, base64.StdEncoding.EncodeToString([]byte(data)))
	}
	var compressed strings.Builder
	writer := gzip.NewWriter(&compressed)
	io.WriteString(writer, `"1234"`)
	writer.Close()
	const patch = "\x00\x00\x00\x00\x03\x00\x00\x00\x02\x00\x00\x009\""
	for _, bad := range [][2]string{{"a", patch}, {"b", patch[:13]}, {"b", patch[:5]}, {"b", "\x09" + patch[1:]}} {
		send("a", `"gzip":true`, compressed.String())
		wantAnswer(t, s.Next, 1234)
		send("b", `"base":"a"`, patch)
		wantAnswer(t, s.Next, 129)
		send("c", fmt.Sprintf(`"base":%q`, bad[0]), bad[1])
		if r = <-requests; r.Calls[0].Hash != "" {
			t.Fatal(r.Calls)
		}
	}
}
