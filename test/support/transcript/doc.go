// SPDX-License-Identifier: Apache-2.0

// Package transcript reads the commands and their output from a page of the manual, and
// compares that output with what the programs print. The lab runs the commands.
//
// A fenced block is a step if its language is followed by options, which Markdown viewers
// do not show. Other blocks are ignored.
//
//	```sh on=db1
//	sudo cleatctl get foo
//	```
//
//	```text output
//	foo
//	bar
//	```
//
// # Options of a step
//
//	on=db1,db2     run the commands on these machines, one after the other; db1:2 is a
//	               second terminal of db1
//	given=NAME     first follow these other pages, each at most once
//	own-address    replace 10.0.0.1 by the address of each machine
//	type=a,b       type these lines when the commands ask
//	fails          a command must fail; otherwise all must succeed
//	retry          repeat the commands until they give the expected result
//	running        the last command runs until the next step in its terminal presses Ctrl-C
//	file=PATH      the block is the content of this file
//	append=PATH    the block is added to this file
//	edit=UNIT      the block is what the reader enters in "systemctl edit UNIT"
//	prints=WORD    in later steps, this word stands for what the commands have printed
//
// A failure counts where it would stop a script with "set -e -o pipefail", but not in the middle
// of a function or a subshell. Put a command with && on the last line, whose status always counts.
//
// A block with the language console has both: commands after the prompt $, and their output.
// A block with the language lab holds events, one a line, such as "cut-power db3".
//
// # Options of an output
//
//	output         this is all that the previous step prints, on its last machine
//	from=db1:2     it is what the running command in that terminal has printed so far
//	numbers-vary   any number matches any other, except a server's port and a number alone
//	               on its line, such as the value of a key
//	leader-varies  "leader" and "voter" match each other
//
// # Comparison
//
// Blank lines, the width of spaces, and a space between JSON's fields are ignored. IDs, times,
// durations, sizes and versions match others of their kind. An ellipsis (…) matches any text
// within a line, and a line with nothing else matches any number of lines.
//
// A reader copies values from an output into a later command, and so does the test: an ID
// or a word that ends in an ellipsis, such as cleat1.…, then stands for the text that it
// matched last.
package transcript
