// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package durable

import "os"

func copyACL(string, *os.File) error { return nil }
