// SPDX-License-Identifier: Apache-2.0

// Package mutants holds small patches that each put one bug into cleat. Those that
// test/simulation misses show its gaps. Patches must follow every change of the code, so
// the package does not keep a bug that an ordinary test pins, with two exceptions: the only
// patch of a Focus, which shows that those runs can fail, and the patches in blind, which
// would no longer be a fair sample.
//
// Each directory is a set of mutants; those in fixes reverse the fix of a real bug.
// Those in blind were written without knowledge of the simulator, so they
// estimate how many unknown bugs it finds. They move to planted once the simulator
// has been improved with their help. Those in programs are not for the simulator:
// overlay.sh builds them into real programs, and their Test passes if it notices.
//
// A file NAME.patch has a header, an empty line, and the output of git diff -U2
// for product files:
//
//	Breaks: the documented invariant, and where it is documented
//	Effect: what a user would see, and what has to happen for that
//	Focus: the simulator's -with for the runs that make mutants tries
//	Reverses: the commits of the fix; required in fixes
//	Test: a package and a test that fails or hangs with the patch; optional
//
// To try a mutant, run git apply on its file. A change that keeps a patch from
// applying also updates that patch.
package mutants
