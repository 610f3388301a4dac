use std::io::{IsTerminal, stdin};

use anyhow::{Context, ensure};
use clap::Args;
use data_encoding::BASE64URL_NOPAD;
use tidings_servers::auth::{hash_password, hash_token};

use crate::cli::output;

/// Print the hash of a password, for an identity's `password` in the settings
///
/// On a terminal, the command asks for the password.
/// Otherwise it reads the first line of standard input.
#[derive(Debug, Args)]
pub(crate) struct PasswdArgs {
    /// Create a new token instead, and print the token and its hash, for an identity's `token`
    #[arg(long)]
    token: bool,
}

pub(crate) fn passwd(args: &PasswdArgs) -> anyhow::Result<()> {
    if args.token {
        let token = BASE64URL_NOPAD.encode(&rand::random::<[u8; 32]>());
        output::write_stderr(format_args!(
            "token for the client, shown only once: {token}"
        ));
        return output::write_stdout(format!("{}\n", hash_token(&token)));
    }
    let password = read().context("cannot read the password")?;
    ensure!(!password.is_empty(), "the password is empty");
    output::write_stdout(format!("{}\n", hash_password(&password)?))
}

fn read() -> anyhow::Result<String> {
    if stdin().is_terminal() {
        let first = rpassword::prompt_password("password: ")?;
        let second = rpassword::prompt_password("again: ")?;
        ensure!(first == second, "the passwords differ");
        return Ok(first);
    }
    let mut line = String::new();
    stdin().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
