// Package kvstoretest starts a real node for a test, so that the test sees what conditions, expiries, transactions and
// locks really do.
//
// It runs the program in the variable KVSTORE_BIN, or else the kvstore in PATH. Without one, the test fails.
package kvstoretest

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"testing"
	"time"

	"kvstore.example/kvstore"
)

const (
	startTimeout = time.Minute
	pollInterval = 5 * time.Millisecond
	// Another process may take a free port before the node does, so the start is tried with this many.
	portsMax = 3
)

// A Node is an empty node of its own, which listens on loopback and needs no token.
type Node struct {
	// Address is its host:port, for [kvstore.Config].
	Address string
	// Client is a client of this node with the default options.
	Client *kvstore.Client
}

// Start starts a node, and waits until it serves. When the test ends, the node is stopped and its data removed.
func Start(t testing.TB) *Node {
	t.Helper()
	program, err := exec.LookPath(cmp.Or(os.Getenv("KVSTORE_BIN"), "kvstore"))
	if err == nil {
		program, err = filepath.Abs(program)
	}
	if err != nil {
		t.Fatalf("kvstoretest: %v; put kvstore into PATH, or its path into KVSTORE_BIN", err)
	}
	address, err := startOnFreePort(t, program)
	for ports := 1; errors.Is(err, errEnded) && ports < portsMax; ports++ {
		address, err = startOnFreePort(t, program)
	}
	if err != nil {
		t.Fatalf("kvstoretest: %v", err)
	}
	client, err := kvstore.New(kvstore.Config{Nodes: []string{address}})
	if err != nil {
		t.Fatalf("kvstoretest: %v", err)
	}
	t.Cleanup(client.Close)
	return &Node{address, client}
}

var errEnded = errors.New("the node has ended")

func startOnFreePort(t testing.TB, program string) (address string, err error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	listener.Close()
	port, dir := strconv.Itoa(listener.Addr().(*net.TCPAddr).Port), t.TempDir()
	output, err := os.Create(filepath.Join(dir, "output"))
	if err != nil {
		return "", err
	}
	command := exec.Command(program, "-listen", "127.0.0.1", "-port", port, "-dir", "data", "-cores", "1")
	// The settings of the service, in its environment or its .env, must not reach the node.
	command.Dir, command.Env = dir, []string{}
	command.Stdout, command.Stderr = output, output
	ended, err := launch(command)
	output.Close()
	if err != nil {
		return "", err
	}
	t.Cleanup(func() {
		command.Process.Kill()
		<-ended
	})
	return listener.Addr().String(), awaitText(output.Name(), "running on port "+port, ended)
}

// launch starts the command, and returns a channel that is closed when it has ended.
func launch(command *exec.Cmd) (<-chan struct{}, error) {
	started, ended := make(chan error), make(chan struct{})
	go func() {
		defer close(ended)
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		endWithThisThread(command)
		err := command.Start()
		if started <- err; err == nil {
			command.Wait()
		}
	}()
	return ended, <-started
}

// awaitText waits until the node has printed the text. An answer on the port could be that of another test's node.
func awaitText(path, text string, ended <-chan struct{}) error {
	for timeout := time.After(startTimeout); ; {
		var failure error
		select {
		case <-time.After(pollInterval):
		case <-ended:
			failure = errEnded
		case <-timeout:
			failure = fmt.Errorf("the node has not started within %v", startTimeout)
		}
		printed, err := os.ReadFile(path)
		if failure != nil {
			return fmt.Errorf("%w:\n%s", failure, printed)
		}
		if err != nil || bytes.Contains(printed, []byte(text)) {
			return err
		}
	}
}
