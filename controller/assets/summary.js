// Keeps the summary of a new machine in step with its form. The server draws it, so no price is computed twice.

const SENT = /^(image|network|flavor|vcpus|_count|security_groups|.*_bytes)$/;
// These may hold secrets, so the query only says that they are given.
const GIVEN = ["ssh_keys", "no_ssh_keys", "key_pair", "password", "user_data", "devices"];
let latest;

async function renew({ target: { form } }) {
  if (form?.id !== "new") return;
  form.setAttribute("data-keep", "");
  if (form.flavor.value !== " ") form.querySelectorAll(".free input").forEach((field) => (field.value = ""));
  const values = new FormData(form);
  const address = (latest = new URL(location.href));
  for (const name of values.keys()) {
    if (SENT.test(name)) address.searchParams.set(name, values.getAll(name).join());
    if (GIVEN.includes(name) && values.get(name).trim()) address.searchParams.set(name, "true");
  }
  await new Promise((done) => setTimeout(done, 150));
  if (address !== latest) return;
  const text = await fetch(address).then((answer) => answer.text(), () => "");
  const drawn = new DOMParser().parseFromString(text, "text/html").getElementById("summary");
  if (address === latest) document.getElementById("summary").replaceChildren(...(drawn?.childNodes ?? ["The price is not known now."]));
}

document.addEventListener("input", renew);
document.addEventListener("change", renew);
