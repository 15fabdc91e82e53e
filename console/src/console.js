// Shows the newest state every five seconds, unless somebody is just using the page. Everything also works without this.
async function refresh() {
  const main = document.querySelector("main");
  if (document.hidden || (isInUse(main) && !main.querySelector(".trial"))) return;
  const response = await fetch(location.href).catch(() => null);
  const page = new DOMParser().parseFromString(await response?.text() ?? "", "text/html");
  // A proxy answers with a page of its own if the console is down, or the login has expired.
  const newest = page.querySelector(".notice + main");
  document.body.classList.toggle("offline", !newest);
  if (!newest) return;
  if (isInUse(main)) refreshTrials(main, newest);
  else if (newest.innerHTML !== main.innerHTML) main.replaceWith(newest);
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

// Thousands of messages take some seconds.
addEventListener("submit", (event) => {
  if (event.target.method === "post") document.querySelector(".notice").textContent = "Working…";
});

// The pause starts after each response, so that requests do not pile up on a large backlog.
const schedule = () => setTimeout(() => refresh().finally(schedule), 5000);
schedule();
