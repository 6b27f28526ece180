package client_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"statehouse.invalid/sdk/client"
	"statehouse.invalid/sdk/wit"
)

func serve(t *testing.T, handler http.HandlerFunc) *client.Client {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return connect(t, client.Config{Addresses: []string{server.URL}})
}

// raw writes these bytes and closes the connection.
func raw(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		connection, _, _ := w.(http.Hijacker).Hijack()
		io.WriteString(connection, text)
		connection.Close()
	}
}

func TestAForeignResponseLeavesACommandInDoubt(t *testing.T) {
	for _, code := range []int{200, 204, 302, 401, 404, 405, 413} {
		_, err := client.Command[wit.None, wit.None](t.Context(), serve(t, status(code, "null")), "add", nil, client.WithKey("a"))
		wantError(t, err, client.ReasonBadResponse, true)
	}
}

func TestAResponseThatMayBeCutIsNoAnswer(t *testing.T) {
	const head = "HTTP/1.1 200 OK\r\nStatehouse-Index: 9\r\n"
	c := play(t, client.Config{},
		step{"0 POST add a", raw(head)},
		step{"1 POST add a", raw(head + "Content-Length: 3\r\n\r\n12")},
		step{"0 POST add a", raw(head + "\r\n12")},
		step{"1 POST add a", raw(head + "\r\n\"123\"")},
	)
	wantSum(t, c, 123, client.WithKey("a"))
}

func TestAForeignResponseNeitherRenewsNorRevokesALease(t *testing.T) {
	for _, code := range []int{200, 204} {
		lease, err := serve(t, func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/leases") {
				answer(`{"id":"3"}`)(w, r)
			} else {
				w.WriteHeader(code)
			}
		}).GrantLease(t.Context(), 300*time.Millisecond)
		if err != nil {
			t.Fatal(err)
		}
		wantEnd(t, lease, client.ErrLeaseLost)
		wantError(t, lease.Revoke(t.Context()), client.ReasonBadResponse, false)
	}
}

// A command that went into a new session here would be applied twice.
func TestAForeignResponseToABatchLeavesItsCommandsInDoubt(t *testing.T) {
	var batched sync.Map
	var inDoubt atomic.Int32
	c := serve(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		switch _, wasBatched := batched.Load(strings.Trim(string(body), "|")); {
		case r.Method == http.MethodDelete:
			noContent(w, r)
		case strings.HasSuffix(r.URL.Path, "/sessions"):
			session(7)(w, r)
		case strings.HasSuffix(r.URL.Path, "/batch"):
			for part := range strings.SplitSeq(string(body), "|") {
				batched.Store(part, true)
			}
			status(405, "<html>")(w, r)
		case wasBatched:
			expired(w, r)
		default:
			answer("")(w, r)
		}
	})
	var group sync.WaitGroup
	var commands atomic.Int64
	deadline := time.Now().Add(time.Minute)
	for range 32 {
		group.Add(1)
		go func() {
			defer group.Done()
			for inDoubt.Load() == 0 && time.Now().Before(deadline) {
				var failed *client.Error
				if _, err := c.ApplyBytes(t.Context(), fmt.Appendf(nil, "|%d|", commands.Add(1))); errors.As(err, &failed) {
					if inDoubt.Add(1); failed.Reason != client.ReasonSessionExpired || !failed.MayBeApplied {
						t.Error(err)
					}
				}
			}
		}()
	}
	if group.Wait(); inDoubt.Load() == 0 {
		t.Error("no command was in a batch")
	}
}

func TestAWatchDoesNotResumeAtAnotherMachineOfItsName(t *testing.T) {
	c := play(t, client.Config{},
		step{"0 GET -/events", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Statehouse-Machine", "a&7")
			stream("1.0", "", drop)(w, r)
		}},
		step{"1 GET -/events?_machine=a%267 1.0", notFound},
	)
	watcher, err := client.Watch[failure](t.Context(), c, client.WatchOptions{})
	if err == nil {
		_, err = watcher.Next()
	}
	wantError(t, err, client.ReasonNotFound, false)
}

func TestAMinimumIndexDoesNotWeakenTheConsistency(t *testing.T) {
	c := play(t, client.Config{}, step{"0 POST -/query?_consistency=linearizable", answer("")})
	if _, err := c.QueryBytes(t.Context(), nil, client.WithConsistency(client.Linearizable), client.WithMinIndex(9)); err != nil {
		t.Error(err)
	}
}
