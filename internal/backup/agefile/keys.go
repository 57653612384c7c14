// SPDX-License-Identifier: Apache-2.0

package agefile

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"filippo.io/age"
	"filippo.io/age/armor"

	"github.com/cleatd/cleat/internal/usertext"
)

const (
	secretPrefix = "AGE-SECRET-KEY-"
	nativeOnly   = "SSH keys and age plugins are not supported: create a key with age-keygen"
)

func hasSecret(text string) bool { return strings.Contains(strings.ToUpper(text), secretPrefix) }

// ParseRecipients parses public keys, either all X25519 or all post-quantum. It returns nil
// for none.
func ParseRecipients(texts []string) (all []age.Recipient, err error) {
	for i, text := range texts {
		text = strings.ToLower(usertext.Word(text))
		//lint:ignore SA1019 its replacement refuses X25519 keys, which clusters have
		one, err := age.ParseRecipients(strings.NewReader(text)) // its error may quote the text
		switch {
		case hasSecret(text):
			return nil, fmt.Errorf("recipient %d is a secret key, which members must not have: use the public key that age-keygen -y prints", i+1)
		case err == nil:
			all = append(all, one...)
		case strings.Contains(text, "ssh-"), strings.HasPrefix(text, "ecdsa-"), isPlugin(text):
			return nil, fmt.Errorf("recipient %d: %s", i+1, nativeOnly)
		default:
			return nil, fmt.Errorf("recipient %d is not an age public key, or is mistyped: use the line age1... that age-keygen -y prints", i+1)
		}
	}
	if len(all) > 0 {
		if _, err := age.Encrypt(io.Discard, all...); err != nil {
			return nil, fmt.Errorf("%w: use keys of one kind, all from age-keygen or all from age-keygen -pq", err)
		}
	}
	return all, nil
}

// isPlugin recognizes age1NAME1DATA. Bech32's data has no "1".
func isPlugin(recipient string) bool {
	rest, ok := strings.CutPrefix(recipient, "age1")
	name, _, named := strings.Cut(rest, "1")
	return ok && named && name != "pq"
}

// ParseIdentities parses the content of an identity file in any encoding that
// [usertext.Decode] knows. It skips comments, and other text around the keys.
func ParseIdentities(text []byte) (all []age.Identity, err error) {
	decoded := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(usertext.Decode(text)))
	if IsEncrypted(text) || strings.Contains(decoded, armor.Header) {
		return nil, errors.New("the identity file is itself encrypted, as with a passphrase: decrypt it with age -d, and pipe the result to --identity -")
	}
	for i, line := range strings.Split(decoded, "\n") {
		line, _, _ = strings.Cut(strings.ToUpper(usertext.Word(line)), "#")
		one, err := age.ParseIdentities(strings.NewReader(line))
		switch {
		case err == nil:
			all = append(all, one...)
		case hasSecret(line):
			return nil, fmt.Errorf("the secret key in line %d is incomplete or mistyped: copy it again, alone on one line", i+1)
		case strings.HasPrefix(line, "AGE-PLUGIN-"), strings.HasPrefix(line, "SSH-"), strings.Contains(line, "PRIVATEKEY-----"):
			return nil, fmt.Errorf("line %d: %s", i+1, nativeOnly)
		}
	}
	switch {
	case len(all) > 0:
		return all, nil
	case strings.Contains(decoded, "age1"):
		return nil, errors.New("the identity file has only a public key, which cannot decrypt: use the file that age-keygen wrote, with a line " + secretPrefix + "…")
	}
	return nil, errors.New("the identity file has no line " + secretPrefix + "...: use the file that age-keygen wrote")
}

// ReadIdentityFile returns the content of a file that [ParseIdentities] accepts. The path
// "-" is standard input.
func ReadIdentityFile(path string) (text []byte, err error) {
	from := os.Stdin
	if path != "-" {
		from, err = os.Open(path)
		if err != nil && hasSecret(path) {
			return nil, errors.New("--identity takes a file, not the key itself: save the key in a file, or pipe it to --identity -")
		} else if err != nil {
			return nil, fmt.Errorf("--identity: %w", err)
		}
		defer from.Close()
	}
	text, err = io.ReadAll(usertext.LimitReader(from, usertext.MaxSmallFile))
	if err == nil {
		_, err = ParseIdentities(text)
	}
	if err != nil {
		return nil, fmt.Errorf("--identity %q: %w", path, err)
	}
	return text, nil
}
