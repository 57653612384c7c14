// SPDX-License-Identifier: Apache-2.0

package membership

// Incomplete reports whether this member has joined, and neither its state nor its log has
// reached its admission. It then lacks writes that were acknowledged before it joined, and may
// have none at all. A survivor of a crash is not incomplete, even if its state is empty.
func (s *Service) Incomplete() (bool, error) {
	if !s.Node.Status().CatchingUp {
		return false, nil
	}
	added, err := s.Node.LogAdds()
	if added || err != nil {
		return false, err
	}
	return s.Node.Status().CatchingUp, nil // it may have applied those entries meanwhile
}
