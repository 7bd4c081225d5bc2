// The serial console of a machine: output comes as events, and input goes as calls, one after the other.

import { Terminal } from "/assets/xterm.js";
import { FitAddon } from "/assets/addon-fit.js";

// The API takes this much input in one call.
const MOST_BYTES = 1024;
// The stream says something every two seconds.
const SILENCE_MILLIS = 10000;

const place = document.getElementById("terminal");
const line = document.getElementById("line");
const path = `/v1/vms/${place.dataset.vm}/console`;
const terminal = new Terminal({ screenReaderMode: true, scrollback: 5000, minimumContrastRatio: 4.5 });
const fit = new FitAddon();
terminal.loadAddon(fit);
terminal.open(place);
new ResizeObserver(() => fit.fit()).observe(place);
terminal.focus();
terminal.attachCustomKeyEventHandler((key) => {
  const leaves = key.ctrlKey && key.key === "]";
  if (leaves) document.getElementById("back").focus();
  return !leaves;
});

let output, again, isSending, isReplaying;
let cursor = "";
let typed = [];

function followAfter(millis) {
  clearTimeout(again);
  again = setTimeout(follow, millis);
}

function follow() {
  output?.close();
  followAfter(SILENCE_MILLIS);
  output = new EventSource(`${path}/output?after=${encodeURIComponent(cursor)}`);
  output.onopen = () => (line.textContent = "connected");
  output.onerror = () => { output.close(); line.textContent = "connecting"; followAfter(1000); };
  output.onmessage = ({ data }) => {
    followAfter(SILENCE_MILLIS);
    const message = JSON.parse(data);
    // Old output may hold questions to the terminal. Its answers would be typed into the guest.
    isReplaying ||= !cursor;
    cursor = message.cursor;
    terminal.write(Uint8Array.from(atob(message.data), (letter) => letter.charCodeAt(0)), () => (isReplaying = false));
  };
}
follow();

terminal.onData(async (text) => {
  if (isReplaying && text.startsWith("\x1b")) return;
  typed = typed.concat(Array.from(new TextEncoder().encode(text)));
  if (isSending) return;
  isSending = true;
  try {
    while (typed.length) {
      const data = btoa(String.fromCharCode(...typed.splice(0, MOST_BYTES)));
      const answer = await fetch(`${path}/input`, { method: "POST", body: JSON.stringify({ data }) });
      if (!answer.ok) throw new Error((await answer.json()).error);
    }
    if (line.textContent.startsWith("input")) line.textContent = "connected";
  } catch (error) {
    // The rest is dropped too: a command with a hole in it could do harm.
    typed = [];
    line.textContent = `input may be lost: ${error.message}`;
  }
  isSending = false;
});
