// SPDX-License-Identifier: Apache-2.0

package host

// OpenFiles returns the last known paths of the files that the process has open on its disk.
func (p *Process) OpenFiles() (paths []string) {
	for _, d := range descriptors {
		if d.process == p && d.inode != nil {
			paths = append(paths, d.inode.path)
		}
	}
	return paths
}
