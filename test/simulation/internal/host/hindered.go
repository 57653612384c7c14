// SPDX-License-Identifier: Apache-2.0

package host

// Hindered reports whether the process is paused or delayed, or its disk has a fault.
func (p *Process) Hindered() bool {
	return p.pauses > 0 || p.delaying > 0 || len(p.Machine.Disk.faults) > 0
}
