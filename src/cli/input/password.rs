//! Reads passwords: from STATEHOUSE_PASSWORD, from a terminal without showing them, or from standard input.

use std::env::VarError;
use std::io::{self, BufRead, IsTerminal};

use anyhow::Context;

use crate::access::PASSWORD_BYTES_MAX;
use crate::cli::{Usage, output};

/// The variable for passwords, which other users of the computer cannot see, as they can arguments.
const VARIABLE: &str = "STATEHOUSE_PASSWORD";

/// Reads the password of a user who exists, for a command whose standard input is for something else.
pub fn present(user: &str) -> anyhow::Result<String> {
    if let Some(password) = variable()? {
        return Ok(password);
    }
    ask(&format!("Password of {user}: ")).map_err(|_| {
        Usage(format!("--user {user} needs a password: set {VARIABLE}, as there is no terminal")).into()
    })
}

/// Reads the present password of a user who changes it. Standard input is for the new one.
pub fn before_change(user: &str) -> anyhow::Result<String> {
    if let Some(password) = variable()? {
        return Ok(password);
    }
    ask(&format!("Present password of {user}: ")).map_err(|_| {
        Usage(format!("this needs the present password of {user}: set {VARIABLE}, as there is no terminal"))
            .into()
    })
}

/// Reads the password of a user who logs in.
pub fn of_login(user: &str) -> anyhow::Result<String> {
    if variable()?.is_some() || io::stdin().is_terminal() {
        return present(user);
    }
    line()?.ok_or_else(missing)
}

/// Reads the password of the first administrator, who goes on to log in with it.
pub fn of_first_user(user: &str) -> anyhow::Result<String> {
    if let Some(password) = variable()? {
        output::notice(format_args!("using the password in {VARIABLE} for {user}"));
        return Ok(password);
    }
    if io::stdin().is_terminal() { ask_twice(user) } else { line()?.ok_or_else(missing) }
}

/// Reads a new password. Never from the variable, which has the password of the administrator.
pub fn new(user: &str) -> anyhow::Result<String> {
    if io::stdin().is_terminal() {
        return ask_twice(user);
    }
    line()?.ok_or_else(|| Usage(format!("no password for {user}: write it to standard input")).into())
}

fn missing() -> anyhow::Error {
    Usage(format!("no password: set {VARIABLE}, or write it to standard input")).into()
}

fn ask_twice(user: &str) -> anyhow::Result<String> {
    let password = ask(&format!("New password of {user}: "))?;
    if ask("The same again: ")? != password {
        return Err(Usage("the two passwords differ: nothing was changed".into()).into());
    }
    Ok(password)
}

fn ask(prompt: &str) -> anyhow::Result<String> {
    rpassword::prompt_password(prompt).context("cannot read a password from the terminal")
}

/// The password in the variable, if there is one.
fn variable() -> anyhow::Result<Option<String>> {
    match std::env::var(VARIABLE) {
        Ok(text) => Ok(trimmed(&text)),
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => Err(Usage(format!("the password in {VARIABLE} is not UTF-8")).into()),
    }
}

/// The password in the first line of standard input, if there is one.
fn line() -> anyhow::Result<Option<String>> {
    let mut bytes = Vec::new();
    let limited = io::Read::take(io::stdin().lock(), PASSWORD_BYTES_MAX as u64 + 8);
    io::BufReader::new(limited).read_until(b'\n', &mut bytes).context("cannot read a password")?;
    let text = String::from_utf8(bytes)
        .map_err(|_| Usage("the password on standard input is not UTF-8: save the file as UTF-8".into()))?;
    Ok(trimmed(&text))
}

/// Removes the line end and the byte-order mark that editors and files of secrets add. `None` if nothing is
/// left.
fn trimmed(text: &str) -> Option<String> {
    let password = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    (!password.is_empty()).then(|| password.to_owned())
}
