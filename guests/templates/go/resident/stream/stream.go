// Package stream writes and reads a snapshot of any size, with one chunk in memory at a time.
//
// The host takes at most 1 MiB in a write, and a read may return fewer bytes than its limit.
package stream

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"

	host "example.com/machine-name/gen/statehouse_machine_snapshot_stream"
	witRuntime "example.com/machine-name/gen/wit/runtime"
)

const chunkBytes = 64 << 10

// Save gives save a writer that collects small values into chunks, and splits large ones.
func Save(save func(io.Writer) error) error {
	writer := bufio.NewWriterSize(chunks{}, chunkBytes)
	if err := save(writer); err != nil {
		return err
	}
	return writer.Flush()
}

// Restore gives restore a reader of the snapshot, and fails if bytes are left over.
func Restore(restore func(io.Reader) error) error {
	reader := bufio.NewReaderSize(chunks{}, chunkBytes)
	err := restore(reader)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("the snapshot ends too early: %w", err)
	}
	if err != nil {
		return err
	}
	if _, err := reader.ReadByte(); err == nil {
		return errors.New("the snapshot has bytes left over")
	}
	return nil
}

// chunks is the host's stream.
type chunks struct{}

func (chunks) Write(bytes []byte) (int, error) {
	for chunk := range slices.Chunk(bytes, chunkBytes) {
		host.Write(chunk)
	}
	return len(bytes), nil
}

func (chunks) Read(into []byte) (int, error) {
	if len(into) == 0 {
		return 0, nil
	}
	count := copy(into, host.Read(uint32(min(len(into), chunkBytes))))
	// The bindings would keep every chunk alive until the next input.
	witRuntime.Unpin()
	if count == 0 {
		return 0, io.EOF
	}
	return count, nil
}
