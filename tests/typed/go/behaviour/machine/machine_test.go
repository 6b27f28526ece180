package machine

import (
	"fmt"
	"os"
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
	} else if !isCall {
		return "an unknown step"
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

func TestSharedCases(t *testing.T) {
	file, err := os.ReadFile("../cases.txt")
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
			for _, line := range lines {
				if step, want, ok := strings.Cut(line, " => "); ok {
					got := play(host, step)
					part, crashes := strings.CutPrefix(want, "crashed")
					if got != want && !(crashes && strings.HasPrefix(got, "crashed") && strings.Contains(got, strings.TrimSpace(part))) {
						t.Fatalf("%s: got %s, want %s", step, got, want)
					}
				}
			}
		})
	}
}
