package guesttest

// This file has the cursors of the test host. Like a node's, they open only in their own scope, but they are not encrypted.

import (
	"encoding/hex"
	"strings"
)

func (c *call) SealCursor(scope, position []byte) string {
	return hex.EncodeToString(scope) + "-" + hex.EncodeToString(position)
}

func (c *call) OpenCursor(scope []byte, cursor string) ([]byte, bool) {
	rest, isInScope := strings.CutPrefix(cursor, c.SealCursor(scope, nil))
	position, err := hex.DecodeString(rest)
	return position, isInScope && err == nil
}
