// Shows the newest state every five seconds, unless somebody is just using the page. Everything also works without this.
async function refresh() {
  if (document.hidden) return;
  const response = await fetch(location.href).catch(() => null);
  if (response?.headers.has("inbox-console-address")) {
    return showOutage("The console was restarted, and its address has changed. Open the one that it has printed.");
  }
  const page = new DOMParser().parseFromString(await response?.text().catch(() => "") ?? "", "text/html");
  // A proxy answers with a page of its own if the console is down, or the login has expired.
  const newest = page.querySelector(".notice + main");
  const main = document.querySelector("main");
  if (!newest) return showOutage("The console cannot be reached.");
  if (!response.ok && isInUse(main)) return showOutage(newest.querySelector("p").textContent);
  showOutage(null);
  if (isInUse(main)) refreshTrials(main, newest);
  else if (content(newest) !== content(main)) main.replaceWith(newest);
}

// A screen reader repeats an alert whenever it is written.
function showOutage(cause) {
  const outage = document.querySelector(".outage");
  const text = cause ? `This page is out of date. ${cause}` : "";
  if (outage.textContent !== text) outage.textContent = text;
}

// Each answer has another time in its forms. That alone is no reason to replace the page, and lose the selected text.
function content(main) {
  return main.innerHTML.replaceAll(/ name="until" value="[^"]*"/g, "");
}

function isInUse(part) {
  return part.contains(document.activeElement) || part.querySelector(":checked, [open], .question, button:hover, a:hover");
}

// An operator who waits for the result of a trial may well leave the pointer on a button.
function refreshTrials(main, newest) {
  const reports = [...newest.querySelectorAll(".trial")];
  for (const shown of main.querySelectorAll(".trial")) {
    const report = reports.find((it) => it.dataset.about === shown.dataset.about);
    if (report && !isInUse(shown)) shown.replaceWith(report);
  }
}

// After an action, the page gets its own URL: a refresh then shows the same page, and a reload does not repeat the action.
history.replaceState(null, "", document.querySelector("[data-address]")?.dataset.address);

// The second click of a double click would interrupt the action, or press a button of the next page.
addEventListener("click", (event) => {
  if (event.detail > 1 && event.target.closest("button")) event.preventDefault();
});

// Thousands of messages take some seconds.
addEventListener("submit", (event) => {
  const method = event.submitter?.formMethod || event.target.method;
  if (method === "post") document.querySelector(".notice").textContent = "Working…";
});

// The pause starts after each response, so that requests do not pile up on a large backlog.
const schedule = () => setTimeout(() => refresh().finally(schedule), 5000);
schedule();
