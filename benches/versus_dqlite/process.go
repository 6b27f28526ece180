package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// nodes are the server processes of one cluster.
type nodes []*exec.Cmd

func (n nodes) nodeTime() (total time.Duration) {
	for _, node := range n {
		total += processorTime(node.Process.Pid)
	}
	return total
}

func (n nodes) kill() {
	for _, node := range n {
		_ = node.Process.Kill()
		_ = node.Wait()
	}
}

// processorTime reads a process's user and system time, which Linux counts in hundredths of a second.
func processorTime(pid int) time.Duration {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		panic(err)
	}
	fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
	user, _ := strconv.Atoi(fields[11])
	system, _ := strconv.Atoi(fields[12])
	return time.Duration(user+system) * 10 * time.Millisecond
}

func sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-time.After(duration):
	case <-ctx.Done():
	}
}

// waitFor repeats an attempt until it succeeds.
func waitFor(ctx context.Context, attempt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	for {
		if err := attempt(ctx); err == nil || ctx.Err() != nil {
			return err
		}
		sleep(ctx, 100*time.Millisecond)
	}
}
