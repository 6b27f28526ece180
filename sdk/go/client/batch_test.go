package client_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"statehouse.invalid/sdk/client"
)

// echoNode answers each call with its body.
type echoNode struct {
	// fault is the status of each batch, or "cut" or "slow" for its first call.
	fault   string
	batches atomic.Int32
	// lines has the path and the key of each call in a batch, and firsts the body of each first call.
	lines, firsts sync.Map
}

func echo(body []byte) (int, []byte) {
	if string(body) == "refuse" {
		return 422, []byte(`{"reason":"REFUSED","detail":"mock","applied":"no","code":7}`)
	}
	return 200, body
}

func (n *echoNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	if !strings.HasSuffix(r.URL.Path, "/batch") {
		time.Sleep(2 * time.Millisecond)
		code, answer := echo(body)
		w.Header().Set("Statehouse-Index", "0")
		w.WriteHeader(code)
		w.Write(answer)
		return
	}
	n.batches.Add(1)
	if code, err := strconv.Atoi(n.fault); err == nil {
		http.Error(w, "<html>", code)
		return
	}
	var bodies [][]byte
	reader := bufio.NewReader(bytes.NewReader(body))
	for text, err := reader.ReadBytes('\n'); err == nil; text, err = reader.ReadBytes('\n') {
		var line map[string]any
		json.Unmarshal(text, &line)
		n.lines.Store(fmt.Sprint(line["path"], " ", line["Idempotency-Key"]), true)
		bodies = append(bodies, make([]byte, int(line["length"].(float64))))
		io.ReadFull(reader, bodies[len(bodies)-1])
	}
	n.firsts.Store(string(bodies[0]), true)
	for call, body := range slices.Backward(bodies) {
		if call == 0 && n.fault == "slow" {
			hang(w, r)
		} else if call > 0 || n.fault == "" {
			code, answer := echo(body)
			fmt.Fprintf(w, `{"call":%d,"status":%d,"length":%d,"Statehouse-Index":"9"}`+"\n%s\n", call, code, len(answer), answer)
			w.(http.Flusher).Flush()
		}
	}
}

// untilBatches makes calls with different bodies from many goroutines.
func (n *echoNode) untilBatches(t *testing.T, count int32, call func(c *client.Client, body []byte)) *client.Client {
	server := httptest.NewServer(n)
	t.Cleanup(server.Close)
	c, deadline := connect(t, client.Config{Addresses: []string{server.URL}}), time.Now().Add(30*time.Second)
	var group sync.WaitGroup
	for worker := range 32 {
		group.Add(1)
		go func() {
			defer group.Done()
			for round := 0; n.batches.Load() < count && time.Now().Before(deadline); round++ {
				call(c, fmt.Appendf(nil, "%d\n\xff %d", worker, round))
			}
		}()
	}
	if group.Wait(); n.batches.Load() < count {
		t.Fatal("the calls are not batched")
	}
	return c
}

func wantEcho(t *testing.T, c *client.Client, body []byte) (index uint64) {
	var position client.Position
	answer, err := c.ApplyBytes(t.Context(), body, client.WithKey("ä"), client.WithPosition(&position))
	if !bytes.Equal(answer, body) || err != nil {
		t.Errorf("got %q, %v, want %q", answer, err, body)
	}
	return position.Index
}

func keys(set *sync.Map) (all []string) {
	for key := range set.Range {
		all = append(all, key.(string))
	}
	slices.Sort(all)
	return all
}

func TestEachCallOfABatchGetsItsOwnAnswerOrError(t *testing.T) {
	var node echoNode
	var indexes atomic.Uint64
	c := node.untilBatches(t, 50, func(c *client.Client, body []byte) {
		indexes.Or(wantEcho(t, c, body))
		if wantEcho(t, c, bytes.Repeat(body, 2000)) != 0 {
			t.Error("a large call was in a batch")
		}
		var failed *client.Error
		_, err := c.QueryBytes(t.Context(), []byte("refuse"), client.WithConsistency(client.LeaderLease))
		if !errors.As(err, &failed) || failed.Code != 7 {
			t.Errorf("got %v, want a refusal", err)
		}
	})
	want := []string{"-/apply ä", "-/query?_consistency=lease <nil>"}
	if lines := keys(&node.lines); !slices.Equal(lines, want) || indexes.Load() != 9 {
		t.Errorf("the batches had %q and the index %d", lines, indexes.Load())
	}
	if wantEcho(t, c, []byte("alone")) != 0 {
		t.Error("a lone call was in a batch")
	}
}

func TestCallsOfABatchWithoutAnAnswerAreSentAgain(t *testing.T) {
	for _, fault := range []string{"404", "502", "200", "cut"} {
		t.Run(fault, func(t *testing.T) {
			(&echoNode{fault: fault}).untilBatches(t, 5, func(c *client.Client, body []byte) { wantEcho(t, c, body) })
		})
	}
}

func TestASlowCallHoldsBackNoOtherAndEndsInDoubt(t *testing.T) {
	node := echoNode{fault: "slow"}
	var inDoubt sync.Map
	node.untilBatches(t, 1, func(c *client.Client, body []byte) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		var failed *client.Error
		if _, err := c.ApplyBytes(ctx, body, client.WithKey("k")); errors.As(err, &failed) && failed.MayBeApplied {
			inDoubt.Store(string(body), true)
		}
	})
	if got, want := keys(&inDoubt), keys(&node.firsts); !slices.Equal(got, want) {
		t.Errorf("%q ended in doubt, want %q", got, want)
	}
}
