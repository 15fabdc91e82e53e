//! The console of a team: behind the nginx of the manual, and watched by a probe.

use std::{
    env, fs,
    net::TcpListener,
    path::Path,
    process::{Child, Command, Stdio},
};

use inbox_test_support::{Database, start_cluster_with, wait_for};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    Console, INBOX,
    browser::{Browser, request},
    shop,
};

const MANUAL: &str = include_str!("../../../docs/console.md");
const HOST: &str = "ops.example.com";

/// Returns the text of the manual between two others.
fn from_manual(start: &str, end: &str) -> &'static str {
    let (_, rest) = MANUAL.split_once(start).expect(start);
    rest.split_once(end).expect(end).0
}

/// Runs a command that must succeed, and returns its output.
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// A console with the options of the manual, behind nginx with its configuration. Only the two ports
/// differ. The user alice has the password `secret`.
struct Team {
    console: Console,
    nginx: Child,
    port: u16,
    folder: TempDir,
}

impl Team {
    fn new(database: &Database) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        let log = fs::File::create(path.join("actions.log")).unwrap();
        let options = from_manual("OPTIONS=\"", "\"").split(' ');
        let console = Console::start(Console::command(database.dsn()).args(options).stderr(log));

        let certificate = format!(
            "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN={HOST} \
             -addext subjectAltName=DNS:{HOST} -keyout ops.key -out ops.crt"
        );
        output(
            Command::new("openssl")
                .args(certificate.split(' '))
                .current_dir(path),
        );
        let hash = output(Command::new("openssl").args(["passwd", "-6", "secret"]));
        fs::write(path.join("inbox.htpasswd"), format!("alice:{hash}")).unwrap();
        let (nginx, port) = start_nginx(path, &console.host);
        Self {
            console,
            nginx,
            port,
            folder,
        }
    }

    fn origin(&self) -> String {
        format!("https://{HOST}:{}", self.port)
    }

    /// Sends a request through nginx, and returns its status.
    fn status(&self, path: &str, arguments: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--cacert", "ops.crt"])
            .args(["--output", "answer", "--write-out", "%{http_code}"])
            .args(["--resolve", &format!("{HOST}:{}:127.0.0.1", self.port)]);
        output(
            curl.args(arguments)
                .arg(self.origin() + path)
                .current_dir(&self.folder),
        )
    }

    /// Returns the user and the action of each line of the log.
    fn actions(&self) -> Value {
        let log = fs::read_to_string(self.folder.path().join("actions.log")).unwrap();
        let lines = log.lines().map(|it| serde_json::from_str(it).unwrap());
        lines
            .map(|it: Value| json!([it["user"], it["action"]]))
            .collect()
    }
}

impl Drop for Team {
    fn drop(&mut self) {
        self.nginx.kill().unwrap();
        self.nginx.wait().unwrap();
    }
}

/// Returns nginx and its port. It is a single process, with all its files in this folder.
fn start_nginx(folder: &Path, console: &str) -> (Child, u16) {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary.map(|it| format!("{it}_temp_path {it};")).concat();
    // Another test may take a free port first. Then nginx ends without writing its pid.
    for _ in 0..5 {
        let address = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        let server = from_manual("```nginx\n", "```")
            .replace("listen 443 ", &format!("listen {address} "))
            .replace("127.0.0.1:8420", console);
        assert!(server.contains(&address.to_string()) && server.contains(console));
        let configuration = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}
             http {{ access_log off; {temporary} {server} }}"
        );
        fs::write(folder.join("nginx.conf"), configuration).unwrap();
        let mut nginx = Command::new("nginx")
            .env("PATH", env::var("PATH").unwrap() + ":/usr/sbin")
            .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
            .arg(folder)
            .stdin(Stdio::null())
            .spawn()
            .expect("scripts/setup/browser.sh has installed nginx");
        let listens = wait_for("nginx", || match nginx.try_wait().unwrap() {
            Some(_) => Some(false),
            None => folder.join("nginx.pid").exists().then_some(true),
        });
        if listens {
            return (nginx, address.port());
        }
        nginx.wait().unwrap();
    }
    panic!("nginx does not start");
}

#[test]
fn an_operator_logs_in_and_works_under_the_path_of_the_proxy() {
    let database = shop();
    let mut team = Team::new(&database);
    let root = team.origin() + "/inbox/";
    let browser = Browser::new();
    browser.open(&root.replace("https://", "https://alice:secret@"));
    for path in [
        "",
        "messages?status=dead",
        "messages/2",
        "messages/0/error",
        "contexts?search=4711",
    ] {
        browser.open(&format!("{root}{path}"));
        // Whatever the attribute, a URL that starts with a slash would leave the path.
        let outside = format!(
            "return [...document.querySelectorAll('*')].flatMap(it => [...it.attributes]).map(it => it.value)
                 .filter(it => /^[./]/.test(it) && !new URL(it, location).href.startsWith('{root}'))"
        );
        assert_eq!(browser.run(&outside), json!([]), "{path}");
        let is_complete = "return [typeof refresh, getComputedStyle(document.body).maxWidth]";
        assert_eq!(
            browser.run(is_complete),
            json!(["function", "1160px"]),
            "{path}"
        );
    }

    browser.tab_to("Find");
    browser.press("order-4711\u{e007}");
    browser.click("Retry order.paid paid-4711");
    browser.wait_for("Retried 1 message.");
    browser.click("Overview");
    browser.click("Pause billing");
    browser.wait_for("billing has been paused");
    browser.wait_for("alice · postgres @");
    wait_for("the URL of the overview", || {
        (browser.run("return location.href") == root).then_some(())
    });
    assert_eq!(
        team.actions(),
        json!([["alice", "retry"], ["alice", "pause"]])
    );

    // nginx now answers with its own error page, and the operator must see that the numbers are old.
    team.console.process.kill().unwrap();
    browser.run("return refresh()");
    browser.wait_for("This page is out of date. The console cannot be reached.");
}

#[test]
fn the_proxy_keeps_the_protections() {
    let database = shop();
    let team = Team::new(&database);
    assert_eq!(team.status("/inbox/", &[]), "401");
    let own = format!("Origin: {}", team.origin());
    for (login, headers, expected) in [
        ("alice:wrong", [&*own, "X-Forwarded-User: alice"], "401"),
        (
            "alice:secret",
            ["Origin: https://other.example", "Accept: */*"],
            "403",
        ),
        (
            "alice:secret",
            [&format!("Origin: https://{HOST}"), "Accept: */*"],
            "403",
        ),
        ("alice:secret", [&own, "Sec-Fetch-Site: same-site"], "403"),
        (
            "alice:secret",
            ["Origin: https://other.example", "Host: other.example"],
            "403",
        ),
        ("alice:secret", [&own, "X-Forwarded-User: bob"], "200"),
    ] {
        let [first, second] = headers;
        let arguments = [
            "--user",
            login,
            "--header",
            first,
            "--header",
            second,
            "--data",
            "pause=consumer",
        ];
        let status = team.status("/inbox/?name=billing", &arguments);
        assert_eq!(status, expected, "{login} {headers:?}");
    }
    assert_eq!(team.actions(), json!([["alice", "pause"]]));

    // A proxy that has no login, or that adds its header to that of the browser.
    for (users, expected) in [
        (&[][..], 403),
        (&[""], 403),
        (&["bob", "alice"], 403),
        (&["Zoë"], 200),
    ] {
        let headers: String = users
            .iter()
            .map(|it| format!("\r\nX-Forwarded-User: {it}"))
            .collect();
        let head = format!("GET / HTTP/1.1\r\nHost: {HOST}{headers}");
        let (status, page) = request(&team.console.host, &head, "").unwrap();
        assert_eq!(status, expected, "{users:?}: {page}");
        let text = if status == 200 {
            "Zoë"
        } else {
            "exactly one user"
        };
        assert!(page.contains(text), "{page}");
    }
}

#[test]
fn no_header_names_a_user_without_the_option() {
    let database = shop();
    let console = Console::new(&database, &[]);
    let prefix = &console.prefix;
    let head = format!("GET {prefix}/ HTTP/1.1\r\nHost: localhost\r\nX-Forwarded-User: alice");
    let (status, page) = request(&console.host, &head, "").unwrap();
    assert!(status == 200 && !page.contains("alice"), "{page}");
}

#[test]
fn healthz_says_whether_the_inbox_can_be_read() {
    let cluster = start_cluster_with(INBOX);
    let database = Database::on(&cluster);
    database.execute("CREATE ROLE stranger LOGIN");
    // A probe has no login, and its own name for the console.
    let probe = |console: &Console| {
        request(
            &console.host,
            "GET /healthz HTTP/1.1\r\nHost: console.internal",
            "",
        )
        .unwrap()
    };
    let unhealthy = (503, "cannot read the inbox\n".to_owned());
    let stranger = database.dsn().replace("user=postgres", "user=stranger");
    assert_eq!(probe(&Console::connect(&stranger, &[])), unhealthy);
    assert_eq!(
        probe(&Console::new(&database, &["--schema=elsewhere"])),
        unhealthy
    );

    let console = Console::new(&database, &["--user-header=X-Forwarded-User"]);
    let is_healthy = || (probe(&console) == (200, "ok\n".to_owned())).then_some(());
    wait_for("a healthy console", is_healthy);
    cluster.stop_fast().unwrap();
    assert_eq!(probe(&console), unhealthy);
    cluster.start().unwrap();
    wait_for("a healthy console again", is_healthy);
}
