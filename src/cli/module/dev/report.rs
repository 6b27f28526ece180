//! Prints the steps of `module dev`: lines on standard error, or with `--json` objects on standard output.

use std::io;
use std::path::Path;

use serde_json::{Value, json};

use crate::cli::application::Application;
use crate::cli::lifecycle::Reached;
use crate::cli::output;
use crate::config::CLIENT_ADDRESS;
use crate::id::{Digest, Revision};
use crate::interface::{Field, Function, Interface, Sampler};
use crate::json::bytes_json;
use crate::machine::event::EventKind;
use crate::messages::WatchEvent;
use crate::time::Clock;

/// The effect of a build on the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deployed {
    Created,
    Upgraded,
    Unchanged,
}

/// Prints the steps for one machine.
#[derive(Clone)]
pub struct Reporter {
    pub json: bool,
    pub machine: String,
    /// Whether the application has further machines, so that each line must name this one.
    pub has_siblings: bool,
    pub addresses: Reached,
}

impl Reporter {
    /// Reports that the node serves. `is_resumed` if the machine is from an earlier run.
    pub fn ready(&self, data: &Path, is_resumed: bool) -> io::Result<()> {
        let (client, http) = (self.addresses.client.to_string(), self.http());
        let mut text = format!("the node is ready: client {client}, http {http}, data {}", data.display());
        if is_resumed {
            text +=
                &format!("\n`{}` has its state from the last run; --fresh starts without it", self.machine);
        }
        let (machine, data) = (&self.machine, data.display().to_string());
        let fields = json!({
            "client": client,
            "http": http,
            "machine": machine,
            "data_dir": data,
            "resumed": is_resumed,
        });
        self.step("ready", fields, &text)
    }

    /// Reports the start of a build, with the file whose change caused it.
    pub fn building(&self, changed: Option<&Path>) -> io::Result<()> {
        let changed = changed.map(|path| output::printable(path.as_os_str().as_encoded_bytes()));
        let reason = changed.as_ref().map(|path| format!(", because {path} changed")).unwrap_or_default();
        let text = format!("building{}{reason}", self.mention(" "));
        self.step("building", json!({ "changed": changed }), &text)
    }

    /// Reports that the machine answers with the new build, and the time since the save.
    pub fn deployed(&self, deployed: Deployed, module: Digest, saved: Clock) -> io::Result<()> {
        let (machine, ms) = (&self.machine, saved.now().monotonic_ms);
        let took = format!("{:.1} s", ms as f64 / 1_000.0);
        let (name, text) = match deployed {
            Deployed::Created => ("created", format!("created `{machine}` in {took}")),
            Deployed::Upgraded => ("upgraded", format!("upgraded `{machine}` in {took}, keeping its state")),
            Deployed::Unchanged => ("unchanged", format!("`{machine}` runs this component already ({took})")),
        };
        self.step(name, json!({ "module": module.to_string(), "took_ms": ms }), &text)
    }

    /// Reports a failed build, creation or upgrade. `is_serving` if the machine has an earlier version.
    pub fn failed(&self, step: &str, why: &str, is_serving: bool) -> io::Result<()> {
        let state = match is_serving {
            true => format!("`{}` keeps running its previous version", self.machine),
            false => format!("`{}` does not run yet", self.machine),
        };
        let text =
            format!("the {step} failed: {}\n{state}; save a file to try again", output::printable_lines(why));
        self.step("failed", json!({ "step": step, "message": why, "serving": is_serving }), &text)
    }

    /// Reports a client that was written.
    pub fn generated(&self, directory: &Path) -> io::Result<()> {
        let directory = output::printable(directory.as_os_str().as_encoded_bytes());
        self.step(
            "generated",
            json!({ "directory": directory }),
            &format!("generated the client in {directory}"),
        )
    }

    /// Reports the result of a check, with its findings.
    pub fn checked(&self, check: &str, has_passed: bool, findings: &str) -> io::Result<()> {
        let mut text = format!(
            "the {check} check{} {}",
            self.mention(" of "),
            if has_passed { "passed" } else { "FAILED" }
        );
        findings.lines().for_each(|line| text += &format!("\n  {line}"));
        self.step("checked", json!({ "check": check, "passed": has_passed, "message": findings }), &text)
    }

    /// Prints an event to standard output. The value of a typed event is JSON, which is copied unchanged.
    pub fn event(&self, revision: Revision, event: &WatchEvent, is_typed: bool) -> io::Result<()> {
        let kind = if event.kind == EventKind::Put { "put" } else { "delete" };
        let is_json = |text: &&str| {
            is_typed && !text.contains(char::is_control) && serde_json::from_str::<Value>(text).is_ok()
        };
        let typed = std::str::from_utf8(&event.value).ok().filter(is_json).map(str::to_owned);
        if self.json {
            let (key, value) =
                (bytes_json(&event.key), typed.unwrap_or_else(|| bytes_json(&event.value).to_string()));
            let fields = format!(r#""revision":{revision},"type":"{kind}","key":{key},"value":{value}"#);
            let machine =
                if self.has_siblings { format!(r#","machine":"{}""#, self.machine) } else { String::new() };
            return output::line(format_args!(r#"{{"event":{{{fields}{machine}}}}}"#));
        }
        let (key, value) =
            (output::printable(&event.key), typed.unwrap_or_else(|| output::printable(&event.value)));
        output::line(format!("event {revision}{} {kind} {key} {value}", self.mention(" of ")).trim_end())
    }

    /// Shows people how to call the machine.
    pub fn examples(&self, interface: Option<&Interface>) {
        if self.json {
            return;
        }
        let (machine, http) = (&self.machine, self.http());
        let url = format!("http://{http}/v1/machines/{machine}");
        let mut lines = match interface.and_then(|interface| interface.functions().next()) {
            Some((_, function)) => {
                let (words, object) = example_arguments(function);
                vec![
                    format!("statehouse call {machine} {}{words}", function.name),
                    format!("curl --json {} {url}/{}", shell_word(&object), function.name),
                    format!("statehouse machine describe {machine}"),
                ]
            }
            None => {
                vec![format!("statehouse apply {machine} 1"), format!("curl --data-binary 1 {url}/-/apply")]
            }
        };
        let client = self.addresses.client.to_string();
        if client != CLIENT_ADDRESS {
            lines.insert(0, format!("export STATEHOUSE_ENDPOINTS={client}"));
        }
        output::notice(format_args!(
            "In another terminal, try\n  {}\nThe console is at http://{http}/\nSave a file to upgrade the \
             machine. Ctrl-C stops the node; the state is kept for the next start.",
            lines.join("\n  ")
        ));
    }

    /// The address at which a browser reaches the node.
    fn http(&self) -> String {
        match self.addresses.http {
            Some(http) if http.ip().is_unspecified() => format!("localhost:{}", http.port()),
            http => http.map(|http| http.to_string()).unwrap_or_default(),
        }
    }

    /// The machine's name after `link`, if there are several.
    fn mention(&self, link: &str) -> String {
        if self.has_siblings { format!("{link}`{}`", self.machine) } else { String::new() }
    }

    fn step(&self, name: &str, mut fields: Value, text: &str) -> io::Result<()> {
        if self.json {
            fields["machine"] = json!(self.machine);
            return output::json(&json!({ name: fields }));
        }
        output::notice(text);
        Ok(())
    }
}

/// Reports that the node has the whole application, or why the file is not in force.
pub fn configured(is_json: bool, result: &anyhow::Result<()>) -> io::Result<()> {
    match (is_json, result.as_ref().map_err(|why| format!("{why:#}"))) {
        (true, Ok(())) => output::json(&json!({ "configured": {} }))?,
        (true, Err(why)) => output::json(&json!({ "failed": { "step": "configuration", "message": why } }))?,
        (false, Ok(())) => {}
        (false, Err(why)) => output::notice(format_args!(
            "the configuration failed: {}\nsave a file to try again",
            output::printable_lines(&why)
        )),
    }
    Ok(())
}

/// Reports the missing machines that hold back the application's clients and roles, if it has any.
pub fn waiting(is_json: bool, missing: &[String], application: &Application) -> io::Result<()> {
    let has_clients = application.machines.iter().any(|machine| !machine.clients.is_empty());
    let parts = match (has_clients, !application.access.roles.is_empty()) {
        (true, true) => "generated clients and the roles",
        (true, false) => "generated clients",
        (false, true) => "roles",
        (false, false) => return Ok(()),
    };
    let names = missing.join("`, `");
    let text = format!("the {parts} are not updated until every machine runs: waiting for `{names}`");
    if is_json {
        return output::json(&json!({ "waiting": { "machines": missing, "message": text } }));
    }
    output::notice(text.as_str());
    Ok(())
}

/// Returns simple arguments for a function: as words for `statehouse call`, and as a JSON object.
fn example_arguments(function: &Function) -> (String, String) {
    let object = Sampler::new(|_| 0).without_extremes().arguments(function);
    let values: Value = serde_json::from_str(&object).unwrap_or_default();
    let word = |parameter: &Field| match &values[&parameter.name] {
        Value::Null => String::new(),
        Value::String(text) => format!(" {}={}", parameter.name, shell_word(text)),
        value => format!(" {}={}", parameter.name, shell_word(&value.to_string())),
    };
    (function.parameters.iter().map(word).collect(), object)
}

/// Quotes a text for the shell if necessary. The text must not contain a single quote.
fn shell_word(text: &str) -> String {
    match text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
        true => text.to_owned(),
        false => format!("'{text}'"),
    }
}
