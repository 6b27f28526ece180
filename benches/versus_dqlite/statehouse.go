package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"

	"statehouse.invalid/sdk/client"
	"statehouse.invalid/sdk/machines/db"
)

// statehouseCluster has three nodes with default settings. Each run gets a new machine.
type statehouseCluster struct {
	nodes
	endpoint string
	// http has the HTTP address of each node, by its name.
	http   map[string]string
	module string
}

func (c *statehouseCluster) start(ctx context.Context) (err error) {
	c.http = map[string]string{}
	if err := exec.Command(*program, "init", "--data-dir", filepath.Join(*folder, "a")).Run(); err != nil {
		return err
	}
	var role []string
	for _, name := range []string{"a", "b", "c"} {
		const free = "127.0.0.1:0"
		arguments := []string{"serve", "--json", "--name", name, "--data-dir", filepath.Join(*folder, name),
			"--client", free, "--peer", free, "--http", free}
		node := exec.Command(*program, append(arguments, role...)...)
		output, err := node.StdoutPipe()
		if err == nil {
			err = node.Start()
		}
		if err != nil {
			return err
		}
		c.nodes = append(c.nodes, node)
		var line struct{ Ready struct{ Client, HTTP string } }
		if err := json.NewDecoder(output).Decode(&line); err != nil {
			return fmt.Errorf("node %s did not start: %w", name, err)
		}
		c.endpoint, c.http[name] = line.Ready.Client, line.Ready.HTTP
		role = []string{"--join", c.endpoint}
	}
	c.module, err = c.run(ctx, "module", "push", *component)
	return err
}

func (c *statehouseCluster) stop() { c.kill() }

func (c *statehouseCluster) run(ctx context.Context, arguments ...string) (string, error) {
	options := []string{"--endpoints", c.endpoint, "--timeout", waitTimeout.String()}
	var errors strings.Builder
	command := exec.CommandContext(ctx, *program, append(options, arguments...)...)
	command.Stderr = &errors
	output, err := command.Output()
	if err != nil {
		return "", fmt.Errorf("statehouse %s: %w: %s", strings.Join(arguments, " "), err, errors.String())
	}
	return strings.TrimSpace(string(output)), nil
}

// leader returns the name of a machine's leader, once all three replicas have applied the same entries.
func (c *statehouseCluster) leader(ctx context.Context, machine string) (leader string, err error) {
	err = waitFor(ctx, func(ctx context.Context) error {
		var shown struct {
			Replicas []struct {
				Name, Role string
				Applied    uint64 `json:"applied_index"`
			} `json:"replica_logs"`
		}
		output, err := c.run(ctx, "--json", "machine", "show", machine)
		if err == nil {
			err = json.Unmarshal([]byte(output), &shown)
		}
		if err != nil {
			return err
		}
		followers := 0
		leader = ""
		for _, replica := range shown.Replicas {
			if replica.Applied != shown.Replicas[0].Applied {
				continue
			} else if replica.Role == "leader" {
				leader = replica.Name
			} else if replica.Role == "follower" {
				followers++
			}
		}
		if leader == "" || followers != 2 {
			return fmt.Errorf("the replicas are not ready: %+v", shown.Replicas)
		}
		return nil
	})
	return leader, err
}

// machine calls the leader with the generated client, which applies each command exactly once.
type machine struct {
	*statehouseCluster
	client *db.Client
	name   string
}

func (c *statehouseCluster) open(ctx context.Context, run int) (database, error) {
	name := fmt.Sprintf("run%d", run)
	if _, err := c.run(ctx, "machine", "create", name, "--module", c.module); err != nil {
		return nil, err
	}
	if _, err := c.run(ctx, "call", name, "execute", schema); err != nil {
		return nil, err
	}
	leader, err := c.leader(ctx, name)
	if err != nil {
		return nil, err
	}
	connected, err := db.New(client.Config{Addresses: []string{c.http[leader]}, Machine: name})
	return machine{c, connected, name}, err
}

func (m machine) insert(ctx context.Context, client int64) error {
	_, err := m.client.Execute(ctx, insertRow, &[]*db.Value{{Integer: &client}, {Text: &body}}, nil)
	return err
}

// count also compares the replicas.
func (m machine) count(ctx context.Context) (int64, error) {
	answer, err := m.client.Query(ctx, countRows, nil, nil)
	if err != nil {
		return 0, err
	}
	_, err = m.run(ctx, "machine", "verify", m.name)
	return *answer.Rows[0][0].Integer, err
}

func (m machine) close() { _ = m.client.Close() }
