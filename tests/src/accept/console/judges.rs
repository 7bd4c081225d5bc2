//! Validates the API, metrics, invoices and packages with third-party tools. An error says why a tool is unavailable.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use testkit::up::Up;

use super::{MACHINE, Seen};

const PROJECT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Returns the folder of a tool, which is installed at its first use.
pub(super) fn tool(name: &str) -> Result<PathBuf, String> {
    let said = Command::new(format!("{PROJECT}/scripts/tool")).arg(name).output().expect("the script runs");
    let why = String::from_utf8_lossy(&said.stderr);
    let folder = said.status.success().then(|| String::from_utf8_lossy(&said.stdout).trim().into());
    folder.ok_or_else(|| format!("{name} cannot be installed: {}", why.lines().last().unwrap_or_default()))
}

pub(super) fn promtool() -> Result<Seen, String> {
    let script = r#"
        PATH=$TOOL/usr/bin:$PATH
        curl -sf --oauth2-bearer "$TOKEN" "$CLOUD/metrics" >metrics
        promtool check metrics <metrics
        echo "$(grep -c '^# TYPE' metrics) metrics;"
        cd "$PROJECT/packaging/prometheus"
        promtool check rules trefoil.rules.yml
        promtool test rules trefoil.test.yml"#;
    Ok(on_a_cloud(&tool("promtool")?, script))
}

pub(super) fn focus() -> Result<Seen, String> {
    // The validator finds its list of currencies only when run from its own folder. It exits with 0 even when rules fail.
    let script = r#"
        "$0" invoice show invoice-1 --format focus >focus.csv
        (cd "$TOOL"/lib/*/site-packages; "$TOOL/bin/focus-validator" --data-file "$OLDPWD/focus.csv" --validate-version 1.2 \
            --block-download) >verdict 2>&1
        grep 'Total:' verdict
        ! grep ': FAIL' verdict | grep -v 'InvoiceId-C-00[45]-C'"#;
    Ok(on_a_cloud(&tool("focus-validator")?, script))
}

pub(super) fn schemathesis() -> Result<Seen, String> {
    // Streaming calls are excluded because they never end. The other excluded calls would delete the tool's own token, or the
    // hosts.
    let script = r#"
        printf '[checks.not_a_server_error]\nexpected-statuses = ["2xx", "4xx", "503", "504"]\n' >schemathesis.toml
        "$TOOL/bin/schemathesis" run "$CLOUD/v1/openapi.json" -H "Authorization: Bearer $TOKEN" --max-time 300 --no-color \
            --checks not_a_server_error,response_schema_conformance,content_type_conformance --suppress-health-check all \
            --exclude-operation-id-regex '^(Watch|FollowConsole|DeleteToken|RenewToken|RebootNode|ShutDownCloud|RemoveNode)$' >verdict ||
            { cat verdict; exit 1; }
        grep -E 'Tested:|generated| in [0-9.]+s =' verdict"#;
    Ok(on_a_cloud(&tool("schemathesis")?, script))
}

pub(super) fn lintian() -> Result<Seen, String> {
    Command::new("lintian").arg("--version").output().map_err(|_| "the package lintian is not installed")?;
    let script = r#"
        lintian --allow-root --fail-on error "$work"/*.deb
        echo "no error; $(dpkg-deb -c "$work"/trefoil_*.deb | grep -c '[.]1[.]gz') manual pages""#;
    Ok(on_the_packages(script))
}

pub(super) fn clean_system() -> Seen {
    on_the_packages(r#""$PROJECT/scripts/try-package" "$work""#)
}

/// Runs a script with the Debian packages of this build in the folder `$work`.
fn on_the_packages(script: &str) -> Seen {
    let build = r#"
        work=$(mktemp -d); trap 'rm -r "$work"' EXIT
        ln -s "${0%/*}" "$work/release"
        MAKEFLAGS= CARGO_TARGET_DIR=$work "$PROJECT/packaging/debian/build" "$work" >/dev/null"#;
    judged(&mut Command::new("sh"), &format!("{build}\n{script}"))
}

/// Adds one of every other resource, and an invoice, to a cloud that has a tenant, an image and a network.
pub(super) fn furnish(up: &Up) {
    let lines = format!(
        "price set 0.01; invoice seller Example --currency EUR; vm create web {MACHINE} --wait; backup create web --wait; \
         price set 900; vm suspend web --wait; vm stop web --wait; \
         vm recover web --from-image debian-13 --discard-changes --wait; vm start web --wait; \
         security-group create default --in icmp; floating-ip pool 203.0.113.10-203.0.113.20; floating-ip create; \
         lb image debian-13; lb create shop --network blue --port 80; lb add shop web; \
         invoice credit 0.01 --reason outage; invoice close --now"
    );
    lines.split("; ").for_each(|line| drop(up.typed(line)));
}

/// Runs a script in the folder of a new cloud, as its operator.
fn on_a_cloud(tool: &Path, script: &str) -> Seen {
    let up = Up::begin();
    let (_, address) = super::prepare(&up);
    furnish(&up);
    let mut sh = Command::new("sh");
    sh.current_dir(&up.dir).env("TOOL", tool).env("CLOUD", address).env("no_proxy", "*");
    sh.env("TOKEN", up.typed("token create judge")["token"].as_str().expect("a token"));
    judged(sh.env("TREFOIL_CONFIG", up.dir.join("client.toml")), script)
}

/// `$0` is `trefoil`. The exit status is the verdict; 77 says that this machine cannot try it.
fn judged(sh: &mut Command, script: &str) -> Seen {
    let trefoil = testkit::cluster::binary().expect("the binary is built");
    let said = sh.env("PROJECT", PROJECT).args(["-ec", script]).arg(trefoil).output().expect("sh runs");
    let seen =
        String::from_utf8_lossy(&[said.stdout, said.stderr].concat()).split_whitespace().collect::<Vec<_>>().join(" ");
    match said.status.code() {
        Some(0) => Seen::Reached(seen),
        Some(77) => Seen::Skipped(seen),
        _ => Seen::Failed(seen),
    }
}
