// Package embed replaces the part of etcd's package of the same name that Kubernetes' tests use. Instead of
// serving within the process, it starts a program: Statehouse from $STATEHOUSE, or, if that is not set, etcd
// from $ETCD. A new node of Statehouse compiles its first machine. To save that time, $STATEHOUSE_NEW is the
// data directory of a node that has done only this, and each server starts with a copy.
//
// Each call starts a new server with new data, and no server outlives its test. A test that uses an
// unsupported setting does not compile.
package embed

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
)

// Timeout for a server to get ready. Generous: computers that run tests are busy.
const waitTimeout = 5 * time.Minute

// Config has the settings of a server.
type Config struct {
	Name                string
	Dir                 string
	ListenPeerUrls      []url.URL
	ListenClientUrls    []url.URL
	AdvertisePeerUrls   []url.URL
	AdvertiseClientUrls []url.URL
	InitialCluster      string
	ClientTLSInfo       transport.TLSInfo
	// The interval of progress reports to watches without events that ask for them.
	WatchProgressNotifyInterval time.Duration
	// Only for etcd: the maximum size of its file, whether it skips fsync, and the destination of its log.
	QuotaBackendBytes int64
	UnsafeNoFsync     bool
	ZapLoggerBuilder  func(*Config) error
}

// NewConfig returns the default settings.
func NewConfig() *Config { return &Config{Name: "default"} }

// NewZapLoggerBuilder does nothing: the programs write their own logs.
func NewZapLoggerBuilder(*zap.Logger) func(*Config) error {
	return func(*Config) error { return nil }
}

// InitialClusterFromName returns the setting for a cluster of one member.
func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + c.AdvertisePeerUrls[0].String()
}

// Etcd is a running server process.
type Etcd struct {
	Server  *Server
	process *exec.Cmd
	// ended is closed when the process has ended. closed is set if Close ended it.
	ended  chan struct{}
	closed atomic.Bool
	// Receives an error if the process ends by itself.
	failed chan error
}

// Server has the address of a server, and reports when it is ready.
type Server struct {
	etcd    *Etcd
	ready   chan struct{}
	address string
}

// Cluster is a cluster of one member.
type Cluster struct{ address string }

// StartEtcd starts the program, and waits until it serves.
func StartEtcd(c *Config) (*Etcd, error) {
	if c.ClientTLSInfo.CertFile != "" {
		return nil, errors.New("TLS is not supported in these tests")
	}
	command, err := c.command()
	if err != nil {
		return nil, err
	}
	e := &Etcd{process: command, ended: make(chan struct{}), failed: make(chan error, 1)}
	e.Server = &Server{etcd: e, ready: make(chan struct{})}
	// If the test is killed, its servers end, too.
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	log, err := os.Create(filepath.Join(c.Dir, "log"))
	if err != nil {
		return nil, err
	}
	defer log.Close()
	command.Stderr = log
	told, err := command.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := command.Start(); err != nil {
		return nil, err
	}
	serves := make(chan string, 1)
	go func() {
		lines := bufio.NewScanner(told)
		for lines.Scan() {
			if address := servedAt(lines.Bytes()); address != "" {
				serves <- address
			}
		}
		why := command.Wait()
		if !e.closed.Load() {
			e.failed <- fmt.Errorf("%s ended: %v", command.Path, why)
		}
		close(e.ended)
	}()
	select {
	case e.Server.address = <-serves:
		close(e.Server.ready)
		return e, nil
	case err := <-e.failed:
		said, _ := os.ReadFile(log.Name())
		return nil, fmt.Errorf("%w before it was ready\n%s", err, said)
	case <-time.After(waitTimeout):
		e.Close()
		return nil, fmt.Errorf("%s is not ready after %v", command.Path, waitTimeout)
	}
}

func (c *Config) command() (*exec.Cmd, error) {
	if program := os.Getenv("STATEHOUSE"); program != "" {
		return c.statehouse(program)
	}
	program := os.Getenv("ETCD")
	if program == "" {
		return nil, errors.New("set STATEHOUSE or ETCD to the program to test")
	}
	arguments := []string{
		"--name", c.Name, "--data-dir", filepath.Join(c.Dir, "data"), "--log-outputs", "stdout",
		"--listen-client-urls", c.ListenClientUrls[0].String(),
		"--advertise-client-urls", c.AdvertiseClientUrls[0].String(),
		"--listen-peer-urls", c.ListenPeerUrls[0].String(),
		"--initial-advertise-peer-urls", c.AdvertisePeerUrls[0].String(),
		"--initial-cluster", c.InitialCluster,
	}
	if c.QuotaBackendBytes > 0 {
		arguments = append(arguments, "--quota-backend-bytes", strconv.FormatInt(c.QuotaBackendBytes, 10))
	}
	if c.UnsafeNoFsync {
		arguments = append(arguments, "--unsafe-no-fsync")
	}
	if c.WatchProgressNotifyInterval > 0 {
		arguments = append(arguments, "--watch-progress-notify-interval", c.WatchProgressNotifyInterval.String())
	}
	return exec.Command(program, arguments...), nil
}

func (c *Config) statehouse(program string) (*exec.Cmd, error) {
	file := filepath.Join(c.Dir, "statehouse.toml")
	settings := ""
	if interval := c.WatchProgressNotifyInterval; interval > 0 {
		settings = fmt.Sprintf("[limits]\nwatch_progress_ms = %d\n", interval.Milliseconds())
	}
	if err := os.WriteFile(file, []byte(settings), 0o600); err != nil {
		return nil, err
	}
	data := filepath.Join(c.Dir, "data")
	if new := os.Getenv("STATEHOUSE_NEW"); new != "" {
		if err := os.CopyFS(data, os.DirFS(new)); err != nil {
			return nil, err
		}
	} else if err := exec.Command(program, "init", "--data-dir", data).Run(); err != nil {
		return nil, err
	}
	none := "127.0.0.1:0"
	return exec.Command(program, "serve", "--json", "--config", file,
		"--data-dir", data, "--client", none, "--peer", none, "--etcd", none), nil
}

// servedAt returns the address in the line with which either program reports that it is ready, and "" for
// other lines.
func servedAt(line []byte) string {
	var told struct {
		Ready struct{ Etcd string }
		Msg   string
		// Only etcd has this field.
		Address string
	}
	if json.Unmarshal(line, &told) != nil {
		return ""
	}
	if strings.HasPrefix(told.Msg, "serving client traffic") {
		return told.Address
	}
	return told.Ready.Etcd
}

// Close kills the program.
func (e *Etcd) Close() {
	e.closed.Store(true)
	// It may have ended already.
	_ = e.process.Process.Kill()
	<-e.ended
}

// Err receives an error if the program ends by itself, and nothing if Close ended it.
func (e *Etcd) Err() <-chan error { return e.failed }

// Stop kills the program.
func (s *Server) Stop() { s.etcd.Close() }

// ReadyNotify is closed when clients are served.
func (s *Server) ReadyNotify() <-chan struct{} { return s.ready }

// Cluster returns the cluster of the server.
func (s *Server) Cluster() *Cluster { return &Cluster{s.address} }

// ClientURLs returns the addresses for clients.
func (c *Cluster) ClientURLs() []string { return []string{"http://" + c.address} }
