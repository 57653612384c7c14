// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"errors"
	"slices"
	"strings"

	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/usertext"
)

// NoEncryption is the element of backup-recipients that asks for backups in plaintext.
const NoEncryption = "none"

// Recipients returns backup-recipients in a form that is equal for all spellings and orders.
func (c *Config) Recipients() []string {
	var all []string
	for _, text := range c.BackupRecipients {
		all = append(all, strings.ToLower(usertext.Word(text)))
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func (c *Config) checkRecipients() error {
	all := c.Recipients()
	if !slices.Contains(all, NoEncryption) {
		_, err := agefile.ParseRecipients(c.BackupRecipients) // its error counts the elements as they were written
		return err
	}
	if len(all) > 1 {
		return errors.New(`"none" turns encryption off, and must be the only element`)
	}
	return nil
}
