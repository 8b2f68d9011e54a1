package kvstoretest

import (
	"os/exec"
	"syscall"
)

// endWithThisThread makes the kernel end the node if the test is killed or times out, when no cleanup runs.
func endWithThisThread(command *exec.Cmd) {
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
