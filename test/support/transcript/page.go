// SPDX-License-Identifier: Apache-2.0

package transcript

import (
	"errors"
	"fmt"
	"strings"
)

// Step is a block of a page that the test acts on. The package comment explains the options.
type Step struct {
	Line     int // of the opening fence
	Language string
	Text     string

	On         []string
	Given      []string
	Type       []string
	File       string
	Append     string
	Edit       string
	Prints     string
	OwnAddress bool
	Fails      bool
	Retry      bool
	Running    bool

	Outputs []Output // those between this step and the next
}

// Output is what a page says that commands print.
type Output struct {
	Line int // of the opening fence
	Text string

	From         string
	NumbersVary  bool
	LeaderVaries bool
}

// Parse returns the steps of a page in their order.
func Parse(page string) ([]Step, error) {
	blocks, err := fencedBlocks(page)
	if err != nil {
		return nil, err
	}
	var steps []Step
	followsStep := false
	for _, b := range blocks {
		switch {
		case b.language == "output":
			return nil, fmt.Errorf("line %d: an output needs a language, as in \"text output\"", b.line)
		case len(b.options) > 0 && b.options[0] == "output":
			if !followsStep {
				return nil, fmt.Errorf("line %d: the commands of this output are not run", b.line)
			}
			output, err := b.output()
			if err != nil {
				return nil, fmt.Errorf("line %d: %w", b.line, err)
			}
			last := &steps[len(steps)-1]
			last.Outputs = append(last.Outputs, output)
		case len(b.options) > 0 || b.language == "lab":
			step, err := b.step()
			if err != nil {
				return nil, fmt.Errorf("line %d: %w", b.line, err)
			}
			steps = append(steps, step)
			followsStep = b.language != "lab" // events print nothing
		default:
			followsStep = false
		}
	}
	return steps, nil
}

// block is a fenced block without its indentation.
type block struct {
	line     int
	language string
	options  []string
	text     string
}

func fencedBlocks(page string) ([]block, error) {
	var (
		blocks []block
		open   *block
		indent string
	)
	for i, line := range strings.Split(page, "\n") {
		info, isFence := strings.CutPrefix(strings.TrimLeft(line, " "), "```")
		switch {
		case isFence && open == nil:
			language, options, _ := strings.Cut(info, " ")
			open = &block{line: i + 1, language: language, options: strings.Fields(options)}
			indent, _, _ = strings.Cut(line, "`")
		case isFence:
			blocks = append(blocks, *open)
			open = nil
		case open != nil:
			open.text += strings.TrimPrefix(line, indent) + "\n"
		}
	}
	if open != nil {
		return nil, fmt.Errorf("line %d: the block is not closed", open.line)
	}
	return blocks, nil
}

func (b block) step() (Step, error) {
	s := Step{Line: b.line, Language: b.language, Text: b.text}
	for _, option := range b.options {
		name, value, _ := strings.Cut(option, "=")
		switch name {
		case "on":
			s.On = strings.Split(value, ",")
		case "given":
			s.Given = strings.Split(value, ",")
		case "type":
			s.Type = strings.Split(value, ",")
		case "file":
			s.File = value
		case "append":
			s.Append = value
		case "edit":
			s.Edit = value
		case "prints":
			s.Prints = value
		case "own-address":
			s.OwnAddress = true
		case "fails":
			s.Fails = true
		case "retry":
			s.Retry = true
		case "running":
			s.Running = true
		default:
			return Step{}, fmt.Errorf("a step has no option %q", name)
		}
	}
	if len(s.On) == 0 && s.Language != "lab" {
		return Step{}, errors.New("the step names no machine")
	}
	if s.Running && (s.Fails || len(s.Type) > 0) {
		return Step{}, errors.New("nothing waits for a running step, so it cannot have fails or type")
	}
	if s.Language == "console" {
		commands, printed := splitSession(b.text)
		s.Text = commands
		s.Outputs = []Output{{Line: b.line, Text: printed}}
	}
	return s, nil
}

// splitSession separates the lines that begin with a prompt from the others.
func splitSession(session string) (commands, printed string) {
	for line := range strings.Lines(session) {
		if command, ok := strings.CutPrefix(line, "$ "); ok {
			commands += command
		} else {
			printed += line
		}
	}
	return commands, printed
}

func (b block) output() (Output, error) {
	o := Output{Line: b.line, Text: b.text}
	for _, option := range b.options[1:] {
		name, value, _ := strings.Cut(option, "=")
		switch name {
		case "from":
			o.From = value
		case "numbers-vary":
			o.NumbersVary = true
		case "leader-varies":
			o.LeaderVaries = true
		default:
			return Output{}, fmt.Errorf("an output has no option %q", name)
		}
	}
	return o, nil
}
