//go:build !linux

package kvstoretest

import "os/exec"

// endWithThisThread does nothing, because only Linux ends a process with its parent.
func endWithThisThread(*exec.Cmd) {}
