package client

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"io"
)

// patchStepBytes is the size of a step's head: the offset and the length of a range of the base, and the number of
// new bytes that follow.
const patchStepBytes = 12

// unpack decodes a large answer, which travels compressed, or as a patch of the last one. It reports success.
func (a *liveAnswer) unpack(last *liveAnswer) bool {
	if a.Data == nil {
		return true
	}
	if a.Gzip {
		reader, err := gzip.NewReader(bytes.NewReader(a.Data))
		if err == nil {
			a.Data, err = io.ReadAll(io.LimitReader(reader, responseBytesMax+1))
		}
		if err != nil || len(a.Data) > responseBytesMax {
			return false
		}
	}
	if a.Base != nil {
		if last == nil || last.Data == nil || !bytes.Equal(last.Hash, a.Base) {
			return false
		}
		a.Data = applyPatch(last.Data, a.Data)
	}
	a.Body, a.Bytes = a.Data, a.Data
	return a.Data != nil
}

// applyPatch returns nil if the patch does not fit.
func applyPatch(base, patch []byte) []byte {
	target := make([]byte, 0, len(base))
	for len(patch) > 0 {
		if len(patch) < patchStepBytes {
			return nil
		}
		number := func(at int) int64 { return int64(binary.LittleEndian.Uint32(patch[at:])) }
		start, end, next := number(0), number(0)+number(4), patchStepBytes+number(8)
		if end > int64(len(base)) || next > int64(len(patch)) {
			return nil
		}
		target = append(append(target, base[start:end]...), patch[patchStepBytes:next]...)
		if patch = patch[next:]; len(target) > responseBytesMax {
			return nil
		}
	}
	return target
}
