// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"errors"

	"golang.org/x/crypto/bcrypt"
)

// Errors of a request, as in etcd.
var (
	ErrRootUserNotExist     = errors.New("auth: root user does not exist")
	ErrRootRoleNotExist     = errors.New("auth: root user does not have root role")
	ErrUserExists           = errors.New("auth: user already exists")
	ErrUserEmpty            = errors.New("auth: user name is empty")
	ErrUserNotFound         = errors.New("auth: user not found")
	ErrRoleExists           = errors.New("auth: role already exists")
	ErrRoleNotFound         = errors.New("auth: role not found")
	ErrRoleEmpty            = errors.New("auth: role name is empty")
	ErrPermissionNotGiven   = errors.New("auth: permission not given")
	ErrFailed               = errors.New("auth: authentication failed, invalid user ID or password")
	ErrNoPassword           = errors.New("auth: authentication failed, password was given for no password user")
	ErrDenied               = errors.New("auth: permission denied")
	ErrRoleNotGranted       = errors.New("auth: role is not granted to the user")
	ErrPermissionNotGranted = errors.New("auth: permission is not granted to the role")
	ErrNotEnabled           = errors.New("auth: authentication is not enabled")
	ErrOldRevision          = errors.New("auth: auth revision is old")
	ErrInvalidToken         = errors.New("auth: invalid auth token")
	ErrManagement           = errors.New("auth: invalid auth management")
)

// ErrPasswordTooLong: bcrypt uses only 72 bytes of a password.
var ErrPasswordTooLong = bcrypt.ErrPasswordTooLong

// ErrLimits: a rate or a quota is invalid.
var ErrLimits = errors.New("auth: invalid limits")

// ErrBusy: too many password checks are waiting.
var ErrBusy = errors.New("auth: too many password checks are waiting")

// ErrVerifyOnly: this member has no key for signing tokens.
var ErrVerifyOnly = errors.New("auth: token signing attempted with verify-only key")

// ErrRecord: a record is corrupt or has an unknown format.
var ErrRecord = errors.New("auth: malformed record")

// ErrTokenSetting: the setting for tokens is invalid.
var ErrTokenSetting = errors.New("auth: token setting")
