package machine

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/guest/guesttest"
)

// sharedCase lets the test host end a case that keeps globals.
type sharedCase struct {
	*testing.T
	keepsGlobals bool
}

func (c sharedCase) Fatalf(format string, arguments ...any) {
	if c.keepsGlobals && strings.Contains(fmt.Sprintf(format, arguments...), "global") {
		c.Skipf(format, arguments...)
	}
	c.T.Fatalf(format, arguments...)
}

// play takes one step, and returns its result in the words of cases.txt.
func play(host *guesttest.Host, step string) string {
	verb, bytes, _ := strings.Cut(step, " ")
	kind, isCall := map[string]guest.InputKind{"apply": guest.InputCommand, "query": guest.InputQuery}[verb]
	if step == "events" {
		return fmt.Sprint(len(guesttest.Events[Event](host)))
	} else if verb == "user" {
		name, options, _ := strings.Cut(bytes, "--role ")
		roles, claims, _ := strings.Cut(options, " --claims ")
		host.User, host.Roles, host.Claims = strings.TrimSpace(name), strings.Split(roles, ","), nil
		check(json.Unmarshal([]byte(claims), &host.Claims) == nil)
		return "ok"
	} else if verb == "settle" {
		var id guest.EntryID
		var code uint32
		var name, value, status, body string
		words := strings.NewReplacer("--cut", "", "--header", "", ":", " ").Replace(bytes)
		_, err := fmt.Sscan(words, &id, &name, &value, &status, &code, &body)
		check(err == nil)
		statuses := map[string]guest.Status{"answered": guest.StatusAnswered, "unknown": guest.StatusUnknown}
		response := guest.Response{Headers: guest.Pairs{{name, value}}, IsCut: strings.Contains(bytes, "--cut")}
		host.Respond(id, statuses[status], code, body, response)
		return "ok"
	} else if !isCall {
		number, _ := strconv.ParseUint(bytes, 10, 64)
		return playOnHost(host, verb, number)
	}
	answer, err := host.Send(guest.Input{Kind: kind, Bytes: []byte(bytes)})
	switch err := err.(type) {
	case *guest.Refusal:
		return fmt.Sprintf("refused %d %s", err.Code, err.Message)
	case *guesttest.Crash:
		return "crashed " + err.Reason
	}
	return string(answer)
}

// playOnHost takes one of the steps that host.txt adds.
func playOnHost(host *guesttest.Host, verb string, number uint64) string {
	words := map[bool]string{true: "ok", false: "unknown"}
	switch verb {
	case "advance":
		host.Advance(duration(number))
		return "ok"
	case "grant":
		return fmt.Sprint(host.Grant(duration(number)))
	case "renew":
		return words[host.Renew(guest.Lease(number))]
	case "revoke":
		return words[host.Revoke(guest.Lease(number))]
	case "outbox":
		var entries []string
		for _, entry := range host.Outbox() {
			state := strconv.Itoa(entry.Attempts)
			if entry.Failed {
				state = "failed"
			}
			entries = append(entries, fmt.Sprint(entry.ID, ":", state))
		}
		return fmt.Sprint(entries)
	}
	return "an unknown step"
}

func TestSharedCases(t *testing.T) { playFile(t, "../cases.txt") }
func TestHostCases(t *testing.T)   { playFile(t, "../host.txt") }

func playFile(t *testing.T, path string) {
	file, err := os.ReadFile(path)
	cases := strings.Split(string(file), "\ncase ")[1:]
	if len(cases) == 0 {
		t.Fatalf("there are no cases: %v", err)
	}
	for _, text := range cases {
		if strings.Contains(text, "\nexcept go:") {
			continue
		}
		lines := strings.Split(text, "\n")
		t.Run(lines[0], func(t *testing.T) {
			host := guesttest.New(sharedCase{t, strings.Contains(text, "\nkeeps globals")})
			var cursors []string
			for _, line := range lines {
				if step, want, ok := strings.Cut(strings.NewReplacer(cursors...).Replace(line), " => "); ok {
					got := play(host, step)
					name := regexp.MustCompile(`"next":"(<\w+>)`).FindStringSubmatch(want)
					if cursor := regexp.MustCompile(`"next":"([\w-]+)`).FindStringSubmatch(got); name != nil && cursor != nil {
						cursors, want = append(cursors, name[1], cursor[1]), strings.Replace(want, name[1], cursor[1], 1)
					}
					part, crashes := strings.CutPrefix(want, "crashed")
					if got != want && !(crashes && strings.HasPrefix(got, "crashed") && strings.Contains(got, strings.TrimSpace(part))) {
						t.Fatalf("%s: got %s, want %s", step, got, want)
					}
				}
			}
		})
	}
}
