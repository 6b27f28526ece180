package guest

import "slices"

// formerBytesMax limits the former rows that are kept to undo calls of [Atomic].
const formerBytesMax = 8 << 20

// Atomic calls f, and undoes its changes if it returns an error or panics. Use it to call another command and go on
// after that command's error:
//
//	failure := guest.Atomic(ctx, func() *Failure { return reserve(ctx, item) })
//
// It undoes rows, events, new timers, new leases and attachments. It cannot undo Send, Post, Cancel and Revoke, or more
// than 8 MiB of replaced rows. If f fails after one of those, the input crashes unless it also ends with an error.
func Atomic[F any](ctx *Context, f func() *F) *F {
	j := &ctx.journal
	effects, formerBytes, loans, succeeded := len(j.effects), j.formerBytes, ctx.loans.count, false
	j.depth++
	defer func() {
		if j.depth--; !succeeded {
			j.rollBack(effects)
			j.formerBytes = formerBytes
			ctx.loans.forgetAfter(loans)
			ctx.countWrite(nil)
		} else if j.depth == 0 {
			j.commit()
		}
	}()
	failure := f()
	succeeded = failure == nil
	return failure
}

// journal has the changes within calls of [Atomic]. The host undoes only whole inputs.
type journal struct {
	depth, formerBytes int
	effects            []effect
	// notUndone describes a change that remains of a call that has failed.
	notUndone string
}

// effect is a change that was made and has undo, or that is held back and has commit.
type effect struct{ undo, commit func() }

func (j *journal) isRecording() bool { return j.depth > 0 }

func (j *journal) onUndo(undo func()) { j.effects = append(j.effects, effect{undo: undo}) }

func (j *journal) holdBack(commit func()) { j.effects = append(j.effects, effect{commit: commit}) }

// noteFinal records a change that the host cannot take back, if it has happened.
func (j *journal) noteFinal(happened bool, change string) {
	if happened && j.isRecording() {
		j.onUndo(func() { j.notUndone = change })
	}
}

func (j *journal) rollBack(kept int) {
	for _, effect := range slices.Backward(j.effects[kept:]) {
		if effect.undo != nil {
			effect.undo()
		}
	}
	j.effects = slices.Delete(j.effects, kept, len(j.effects))
}

func (j *journal) commit() {
	for _, effect := range j.effects {
		if effect.commit != nil {
			effect.commit()
		}
	}
	j.effects, j.formerBytes = nil, 0
}

// check crashes an input that would keep a change of a call that has failed.
func (j *journal) check() {
	if j.notUndone != "" {
		panic("the function of guest.Atomic " + j.notUndone + " and then failed, but its caller went on. That cannot " +
			"be undone: return the error before this change, or pass it on")
	}
}

// keepFormer records a row that is about to change, and reports whether the journal had room for it.
func (c *Context) keepFormer(key, former []byte, existed bool) bool {
	j := &c.journal
	switch j.formerBytes += len(key) + len(former); {
	case j.formerBytes > formerBytesMax:
		j.noteFinal(true, "replaced or deleted more than 8 MiB of rows")
	case existed:
		j.onUndo(func() { c.host.Set(key, former) })
	default:
		j.onUndo(func() { c.host.Delete(key) })
	}
	return j.formerBytes <= formerBytesMax
}

// peek reads a row that the machine has not asked for. The test host allows that even if a replay file lacks the row.
func (v *View) peek(key []byte) ([]byte, bool) {
	if host, ok := v.host.(interface{ Peek([]byte) ([]byte, bool) }); ok {
		return host.Peek(key)
	}
	return v.host.Get(key)
}
