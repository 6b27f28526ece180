// Package host connects the library to the bindings of machine.wit.
package host

import (
	access "example.com/machine-name/gen/statehouse_machine_access"
	cursors "example.com/machine-name/gen/statehouse_machine_cursors"
	events "example.com/machine-name/gen/statehouse_machine_events"
	identity "example.com/machine-name/gen/statehouse_machine_identity"
	leases "example.com/machine-name/gen/statehouse_machine_leases"
	log "example.com/machine-name/gen/statehouse_machine_log"
	messages "example.com/machine-name/gen/statehouse_machine_messages"
	profile "example.com/machine-name/gen/statehouse_machine_profile"
	requests "example.com/machine-name/gen/statehouse_machine_requests"
	store "example.com/machine-name/gen/statehouse_machine_store"
	types "example.com/machine-name/gen/statehouse_machine_types"
	witRuntime "example.com/machine-name/gen/wit/runtime"
	witTypes "example.com/machine-name/gen/wit/types"

	"statehouse.invalid/sdk/guest"
)

func init() { witRuntime.UseBlocks() }

// Answer is the result of an export.
type Answer = witTypes.Result[[]byte, types.Refusal]

// Apply changes the state by one input.
func Apply(at types.Context, given types.Input) Answer {
	input := guest.Input{Index: at.Index, TimeMs: at.Time, Revision: at.Revision}
	switch given.Tag() {
	case types.Input_Command:
		input.Kind, input.Bytes = guest.InputCommand, given.Command()
	case types.Input_Created:
		input.Kind, input.Bytes = guest.InputCreated, given.Created()
	case types.Input_Upgraded:
		upgrade := given.Upgraded()
		input.Kind, input.Bytes, input.Previous = guest.InputUpgraded, upgrade.Argument, upgrade.Previous
	case types.Input_LeaseEnded:
		end := given.LeaseEnded()
		input.Kind, input.Lease, input.Keys = guest.InputLeaseEnded, end.Lease, end.Keys
	}
	return handle(input)
}

// Query answers from the state.
func Query(at types.View, request []byte) Answer {
	return handle(guest.Input{Kind: guest.InputQuery, Index: at.Index, TimeMs: at.Time, Revision: at.Revision, Bytes: request})
}

func handle(input guest.Input) Answer {
	answer, refusal := guest.Handle(&imports{}, input)
	if refusal != nil {
		return witTypes.Err[[]byte](types.Refusal(*refusal))
	}
	return witTypes.Ok[[]byte, types.Refusal](answer)
}

// imports implements guest.Host, guest.Spans, guest.Access, guest.Cursors, guest.Messages, guest.Profile and guest.Requests.
type imports struct{ store.Direct }

var _ guest.Messages = &imports{}

func (*imports) DeleteSpan(start, end []byte)       { store.DeleteSpan(start, witTypes.Some(end)) }
func (*imports) Emit(key, value []byte)             { events.EmitDirectly(key, value) }
func (*imports) Revoke(id uint64) bool              { return leases.Revoke(id).IsOk() }
func (*imports) Attach(id uint64, key []byte) bool  { return leases.Attach(id, key).IsOk() }
func (*imports) Detach(key []byte)                  { leases.Detach(key) }
func (*imports) Grant(ttlMs uint64) (uint64, bool)  { return number(leases.Grant(ttlMs)) }
func (*imports) Remaining(id uint64) (uint64, bool) { return number(leases.Remaining(id)) }
func (*imports) Log(message string)                 { log.Write(log.Level_Info, message) }

func (*imports) User() (string, bool) {
	name := identity.User()
	return name.SomeOr(""), name.IsSome()
}

func (*imports) GrantAccess(verdict []byte) { access.GrantAccess(verdict) }

func (*imports) CurrentVerdict() ([]byte, bool) {
	verdict := access.CurrentVerdict()
	return verdict.SomeOr(nil), verdict.IsSome()
}

func (*imports) SealCursor(scope, position []byte) string { return cursors.SealCursor(scope, position) }

func (*imports) OpenCursor(scope []byte, cursor string) ([]byte, bool) {
	position := cursors.OpenCursor(scope, cursor)
	return position.SomeOr(nil), position.IsSome()
}

func (*imports) CallerRoles() []string { return profile.Roles() }
func (*imports) CallerClaims() string  { return profile.Claims() }

func (*imports) Schedule(command []byte, atMs, intervalMs uint64) (guest.EntryID, error) {
	return entry(messages.Schedule(command, atMs, intervalMs))
}

func (*imports) Cancel(timer guest.EntryID) bool { return messages.Cancel(uint64(timer)) }

func (*imports) Send(machine string, command, reply []byte) (guest.EntryID, error) {
	return entry(messages.Send(machine, command, optional(reply)))
}

func (*imports) Post(destination string, body, reply []byte) (guest.EntryID, error) {
	return entry(messages.Post(destination, body, optional(reply)))
}

func (*imports) CurrentTimer() (guest.EntryID, bool) {
	id := messages.CurrentTimer()
	return guest.EntryID(id.SomeOr(0)), id.IsSome()
}

func (*imports) CurrentSender() (string, bool) {
	name := messages.CurrentSender()
	return name.SomeOr(""), name.IsSome()
}

func (*imports) CurrentOutcome() (guest.Outcome, bool) {
	current := messages.CurrentOutcome()
	found := current.SomeOr(messages.Outcome{})
	outcome := guest.Outcome{ID: guest.EntryID(found.Id), Status: guest.Status(found.Status), Code: found.Code, Body: found.Body}
	return outcome, current.IsSome()
}

func (*imports) StartRequest(target string, r guest.Request, deadlineMs uint64, reply []byte) (guest.EntryID, error) {
	request := requests.Request{
		Method: r.Method, Path: r.Path, Query: tuples(r.Query), Headers: tuples(r.Headers), Body: r.Body, DeadlineMs: deadlineMs,
	}
	return entry(requests.Start(target, request, reply))
}

func (*imports) CurrentResponse() (guest.Response, bool) {
	current := requests.CurrentResponse()
	found := current.SomeOr(requests.Response{})
	response := guest.Response{IsCut: found.IsCut}
	for _, header := range found.Headers {
		response.Headers = append(response.Headers, [2]string{header.F0, header.F1})
	}
	return response, current.IsSome()
}

func tuples(pairs guest.Pairs) (list []witTypes.Tuple2[string, string]) {
	for _, pair := range pairs {
		list = append(list, witTypes.Tuple2[string, string]{F0: pair[0], F1: pair[1]})
	}
	return list
}

func optional(reply []byte) witTypes.Option[[]byte] {
	if reply == nil {
		return witTypes.None[[]byte]()
	}
	return witTypes.Some(reply)
}

func entry(result witTypes.Result[uint64, messages.Failure]) (guest.EntryID, error) {
	if result.IsOk() {
		return guest.EntryID(result.Ok()), nil
	}
	switch result.Err() {
	case messages.Failure_TooLarge:
		return 0, guest.ErrTooLarge
	case messages.Failure_TooFar:
		return 0, guest.ErrTooFar
	case messages.Failure_BadName:
		return 0, guest.ErrBadName
	default:
		return 0, guest.ErrOutboxFull
	}
}

func number(result witTypes.Result[uint64, leases.Failure]) (uint64, bool) {
	if result.IsErr() {
		return 0, false
	}
	return result.Ok(), true
}
