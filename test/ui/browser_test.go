// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ui

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testprocess"
)

type object = map[string]any

// browser drives one tab through Chromium's DevTools pipe. An uncaught exception, a
// violation of the page's policy or one of the browser's own dialogs fails the test.
type browser struct {
	t        *testing.T
	to, from *os.File
	reader   *bufio.Reader
	session  string
	sent     int
}

func openBrowser(t *testing.T, address string) *browser {
	t.Helper()
	if _, err := exec.LookPath("chromium"); err != nil {
		t.Skip("chromium is not installed")
	}
	home := testprocess.TempDir(t)
	command := exec.Command("chromium", "--headless", "--remote-debugging-pipe", "--user-data-dir="+home,
		"--disable-gpu", "--disable-quic", "--disable-dev-shm-usage", "--no-first-run", "--no-proxy-server", "--disable-sync",
		"--disable-background-networking", "--disable-component-update", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
	if os.Geteuid() == 0 {
		command.Args = append(command.Args, "--no-sandbox") // Chromium has none for root
	}
	commands, to, err := os.Pipe()
	must(t, err)
	from, responses, err := os.Pipe()
	must(t, err)
	command.ExtraFiles = []*os.File{commands, responses}
	command.Env = append(os.Environ(), "HOME="+home, "TMPDIR="+home)
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	process := testprocess.Start(t, command)
	t.Cleanup(func() { _, _, _ = syscall.Kill(-process.PID(), syscall.SIGKILL), to.Close(), from.Close() })
	must(t, commands.Close())
	must(t, responses.Close())

	b := &browser{t: t, to: to, from: from, reader: bufio.NewReader(from)}
	target := b.call("Target.createTarget", object{"url": "about:blank"})["targetId"]
	b.session = b.call("Target.attachToTarget", object{"targetId": target, "flatten": true})["sessionId"].(string)
	for _, domain := range []string{"Page", "Runtime", "Log"} {
		b.call(domain+".enable", object{})
	}
	b.resize(1024, 768)
	b.call("Emulation.setFocusEmulationEnabled", object{"enabled": true})
	b.call("Page.navigate", object{"url": address})
	b.sees("header", "Overview")
	return b
}

func (b *browser) reload() {
	b.t.Helper()
	b.until(`window.old = true`)
	b.call("Page.reload", object{})
	b.until(`!window.old && document.querySelector("nav [aria-current]")`)
}

func (b *browser) resize(width, height int) {
	b.call("Emulation.setDeviceMetricsOverride", object{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false})
}

func (b *browser) send(method string, parameters object) int {
	b.sent++
	encoded, err := json.Marshal(struct {
		ID      int    `json:"id"`
		Method  string `json:"method"`
		Params  object `json:"params"`
		Session string `json:"sessionId,omitempty"`
	}{b.sent, method, parameters, b.session})
	must(b.t, err)
	_, err = b.to.Write(append(encoded, 0))
	must(b.t, err)
	return b.sent
}

func (b *browser) try(method string, parameters object) (object, error) {
	b.t.Helper()
	must(b.t, b.from.SetReadDeadline(time.Now().Add(testprocess.Timeout)))
	for id := b.send(method, parameters); ; {
		raw, err := b.reader.ReadBytes(0)
		must(b.t, err)
		var message struct {
			ID            int
			Method        string
			Result, Error object
			Params        struct{ Entry struct{ Source string } }
		}
		must(b.t, json.Unmarshal(raw[:len(raw)-1], &message))
		switch {
		case message.ID == id && (message.Error != nil || message.Result["exceptionDetails"] != nil):
			return nil, fmt.Errorf("%s: %s", method, raw)
		case message.ID == id:
			return message.Result, nil
		case message.Method == "Page.javascriptDialogOpening":
			b.t.Errorf("the page opened %s", raw)
			b.send("Page.handleJavaScriptDialog", object{"accept": true})
		case message.Method == "Runtime.exceptionThrown", message.Params.Entry.Source == "security":
			b.t.Errorf("the page reported %s", raw)
		}
	}
}

func (b *browser) call(method string, parameters object) object {
	b.t.Helper()
	result, err := b.try(method, parameters)
	must(b.t, err)
	return result
}

// until waits for a JavaScript expression to be true. Each %s is a string literal.
func (b *browser) until(format string, texts ...any) {
	b.t.Helper()
	for i, text := range texts {
		texts[i], _ = json.Marshal(text) // a string cannot fail
	}
	expression := fmt.Sprintf(format, texts...)
	testprocess.Eventually(b.t, expression, func() error {
		result, err := b.try("Runtime.evaluate", object{"expression": "(" + expression + ") ? true : document.body.innerText"})
		if err == nil && result["result"].(object)["value"] != true {
			return fmt.Errorf("the page shows:\n%.3000s", result["result"].(object)["value"])
		}
		return err
	})
}

// sees waits for an element that contains all texts.
func (b *browser) sees(selector string, texts ...string) {
	b.t.Helper()
	b.until(`[...document.querySelectorAll(%s)].some(e => %s.every(text => (e.shadowRoot ?? e).textContent.includes(text)))`, selector, append([]string{}, texts...))
}

func (b *browser) lacks(selector, text string) {
	b.t.Helper()
	b.until(`![...document.querySelectorAll(%s)].some(e => e.textContent.includes(%s))`, selector, text)
}

func (b *browser) click(text string) {
	b.t.Helper()
	b.until(`[...document.querySelectorAll("main :is(a, button, label, [role=treeitem] span)")].some(e => e.textContent === %s && !e.click())`, text)
}

// choose clicks a button of the open dialog, and returns when the page has handled that.
func (b *browser) choose(text string) {
	b.t.Helper()
	b.until(`[...document.querySelectorAll("dialog:modal button")].some(e =>
		e.textContent === %s && (window.chosen = e, !e.click()))`, text)
	b.until(`!chosen.isConnected`)
}

// point is a place in the window.
type point struct{ x, y float64 }

// locate scrolls a button into view, and returns its center.
func (b *browser) locate(text string) point {
	b.t.Helper()
	b.until(`[...document.querySelectorAll("button")].some(e => e.textContent === %s &&
		(e.scrollIntoView({block: "nearest"}), window.located = e.getBoundingClientRect()))`, text)
	x, y := b.evaluate(`located.x + located.width / 2`), b.evaluate(`located.y + located.height / 2`)
	return point{x.(float64), y.(float64)}
}

func (b *browser) evaluate(expression string) any {
	b.t.Helper()
	return b.call("Runtime.evaluate", object{"expression": expression})["result"].(object)["value"]
}

// tap presses and releases whatever is at a point.
func (b *browser) tap(p point) {
	b.t.Helper()
	b.mouse("mousePressed", p)
	b.mouse("mouseReleased", p)
}

func (b *browser) mouse(event string, p point) {
	b.t.Helper()
	b.call("Input.dispatchMouseEvent", object{"type": event, "x": p.x, "y": p.y, "button": "left", "clickCount": 1})
}

// visit returns when the page has handled the new address.
func (b *browser) visit(fragment string) {
	b.t.Helper()
	b.call("Runtime.evaluate", object{"awaitPromise": true, "expression": fmt.Sprintf(
		`new Promise(done => { addEventListener("hashchange", done, {once: true}); location.hash = %q })`, fragment)})
}

// extend types at the end of the editor's text.
func (b *browser) extend(text string) {
	b.t.Helper()
	b.until(`!document.querySelector(".editor").focus()`)
	b.control("End")
	for i, line := range strings.Split(text, "\n") {
		if i > 0 {
			b.press("Enter")
		}
		b.call("Input.insertText", object{"text": line})
	}
}

// paste inserts text at the editor's cursor as the clipboard does.
func (b *browser) paste(text string) {
	b.t.Helper()
	b.until(`(clipboardData => {
		clipboardData.setData("text/plain", %s);
		document.querySelector(".editor").shadowRoot.activeElement
			.dispatchEvent(new ClipboardEvent("paste", {clipboardData}));
		return true;
	})(new DataTransfer())`, text)
}

// enter replaces the text of a field.
func (b *browser) enter(selector, text string) {
	b.t.Helper()
	b.until(`[...document.querySelectorAll(%s)].some(e => (e.focus(), e.select?.(), true))`, selector)
	if selector == ".editor" {
		b.control("a")
	}
	b.call("Input.insertText", object{"text": text})
}

// control presses a key together with Ctrl.
func (b *browser) control(key string) {
	b.t.Helper()
	b.call("Input.dispatchKeyEvent", object{"type": "keyDown", "key": key, "modifiers": 2})
}

func (b *browser) press(keys string) {
	b.t.Helper()
	for key := range strings.FieldsSeq(keys) {
		b.call("Input.dispatchKeyEvent", object{
			"type": "keyDown", "key": key, "text": map[string]string{"Enter": "\r"}[key],
			"windowsVirtualKeyCode": map[string]int{"Backspace": 8, "Tab": 9, "Enter": 13, "Escape": 27}[key],
		})
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
