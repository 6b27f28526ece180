package guest

// Queries whose answers a node may reuse get a blank position, and ask for its parts by reserved keys.

import "strconv"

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

// AccessCheck declares a function that decides whether the caller has access to a subject. It must change nothing. If a
// query looks at its caller only in one such check, all users with the same verdict share the rest of its run.
func AccessCheck[S any](decide func(view *View, subject S) bool) func(reader Reader, subject S) bool {
	// A closure could assign to a query's variables, which a shared run would miss.
	if machine.isRunning() {
		panic("AccessCheck is called during an input: declare the check as a package variable")
	}
	return func(reader Reader, subject S) bool {
		view := reader.view()
		known := view.ask("check")
		if known == "allowed" || known == "denied" {
			return known == "allowed"
		}
		isAllowed := decide(view, subject)
		if known == "report" && isAllowed {
			view.ask("allowed")
		} else if known == "report" {
			view.ask("denied")
		}
		return isAllowed
	}
}
