use clap::Args;
use reqwest::RequestBuilder;
use serde_json::Value;
use tidings_servers::address::{Address, Credentials};

/// The advice for a user who sent no credentials and was refused.
pub(super) const MISSING_CREDENTIALS: &str =
    "the node needs credentials (set TIDINGS_TOKEN, or --user with TIDINGS_PASSWORD)";

/// The identity to use, for nodes that have identities. Passwords and tokens come from
/// the environment, because other users of the machine can see a command's arguments.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct CredentialsArgs {
    /// The name of the identity to use, with the password in TIDINGS_PASSWORD. Without a name,
    /// the token in TIDINGS_TOKEN is used, if there is one, or what the node's address contains
    #[arg(
        long,
        value_name = "NAME",
        env = "TIDINGS_USER",
        hide_env_values = true
    )]
    user: Option<String>,
}

impl CredentialsArgs {
    /// Adds the credentials for this server to the options of CONNECT. Returns whether there are any.
    pub(crate) fn add_to(&self, options: &mut Value, server: &Address) -> bool {
        match self.for_server(server) {
            Some((user, Some(password))) => {
                options["user"] = user.into();
                options["pass"] = password.into();
            }
            Some((token, None)) => options["auth_token"] = token.into(),
            None => return false,
        }
        true
    }

    /// Adds the credentials for this server to an HTTP request.
    pub(crate) fn sign(&self, request: RequestBuilder, server: &Address) -> RequestBuilder {
        match self.for_server(server) {
            Some((user, Some(password))) => request.basic_auth(user, Some(password)),
            Some((token, None)) => request.bearer_auth(token),
            None => request,
        }
    }

    /// Returns a user and a password, or a token.
    fn for_server(&self, server: &Address) -> Option<(String, Option<String>)> {
        if let Some(user) = self.user.clone().filter(|user| !user.is_empty()) {
            return Some((user, Some(secret("TIDINGS_PASSWORD").unwrap_or_default())));
        }
        let token = secret("TIDINGS_TOKEN").map(|token| (token, None));
        token.or_else(|| {
            let Credentials { user, password } = server.credentials.clone()?;
            Some((user, password))
        })
    }
}

fn secret(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}
