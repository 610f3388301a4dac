use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};
use tidings_servers::auth::{Identities, IdentitiesConfig, TokenKeysConfig};

use super::convert::convert as convert_value;
use super::known::WITHOUT_DEFAULT;
use super::layer::Layer;
use super::pasted::{explained, is_fence, lookalike, without_fence};

/// Reads a settings file. The identities, roles, rates and token keys in it
/// are returned apart, because no other source has any.
///
/// # Errors
/// The file is unreadable, or its identities are invalid. Other settings are not checked.
pub(crate) fn read(path: &Path) -> anyhow::Result<(Layer, IdentitiesConfig, TokenKeysConfig)> {
    let mut values = read_toml(path)?;
    let access = read_identities(path, &values)?;
    let keys = read_token_keys(path, &mut values, &access)?;
    if let Json::Object(table) = &mut values {
        table.retain(|key, _| !WITHOUT_DEFAULT.contains(&key.as_str()));
    }
    let source = path.display().to_string();
    Ok((Layer { source, values }, access, keys))
}

/// Reads a text in any of the encodings that editors use, also from within a Markdown fence.
pub(crate) fn read_text(path: &Path) -> anyhow::Result<String> {
    let source = path.display();
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {source}"))?;
    let text = decode(&bytes).map_err(|problem| anyhow!("in {source}: {problem}"))?;
    Ok(without_fence(&text).unwrap_or(text))
}

/// Reads a file of settings or a policy.
pub(crate) fn read_toml(path: &Path) -> anyhow::Result<Json> {
    let (source, text) = (path.display(), read_text(path)?);
    let mut values: Json = toml::from_str(&text).map_err(|error| {
        let start = error.span().map_or(0, |span| span.start);
        let line = 1 + text[..start].matches('\n').count();
        let hint = hint(&text, text.lines().nth(line - 1).unwrap_or_default());
        anyhow!("in {source} line {line}: {}{hint}", error.message())
    })?;
    expand_short_forms(&mut values).map_err(|problem| anyhow!("in {source}: {problem}"))?;
    // As numbers, `660` and `0o660` differ, although they mean the same mode.
    let mode = values.pointer("/gateway/unix_mode");
    ensure!(
        !mode.is_some_and(Json::is_number),
        "in {source}: gateway.unix_mode needs quotes, as in \"0660\""
    );
    Ok(values)
}

/// Returns the identities, roles and rates among the values of a file, if they are valid.
pub(crate) fn read_identities(path: &Path, values: &Json) -> anyhow::Result<IdentitiesConfig> {
    let access = convert(path, values)?;
    Identities::new(&access)
        .map_err(|error| anyhow!("in {}: {}", path.display(), explained(error.to_string())))?;
    Ok(access)
}

/// Returns the token keys among the values of a file, if they are valid. Reads the files that they name.
pub(crate) fn read_token_keys(
    path: &Path,
    values: &mut Json,
    access: &IdentitiesConfig,
) -> anyhow::Result<TokenKeysConfig> {
    let source = path.display();
    let entries = values.get_mut("token_keys").and_then(Json::as_array_mut);
    for entry in entries
        .into_iter()
        .flatten()
        .filter_map(Json::as_object_mut)
    {
        for field in ["secret", "public_key", "jwks"] {
            if let Some(Json::String(name)) = entry.remove(&format!("{field}_file")) {
                let text = read_text(&path.with_file_name("").join(name))?;
                let inline = entry.insert(field.into(), text.trim().into());
                ensure!(
                    inline.is_none(),
                    "in {source}: token_keys: set only one of {field} and {field}_file"
                );
            }
        }
    }
    let keys: TokenKeysConfig = convert(path, values)?;
    keys.parse(access)
        .and_then(|keys| keys.check_issuers())
        .map_err(|error| anyhow!("in {source}: {error}"))?;
    Ok(keys)
}

/// Converts the values of a file. An error names the file and the key.
pub(crate) fn convert<T: DeserializeOwned>(path: &Path, values: &Json) -> anyhow::Result<T> {
    serde_path_to_error::deserialize(values).map_err(|error| {
        let problem = error.inner().to_string();
        let problem = describe_wrong_type(&problem).unwrap_or(problem);
        anyhow!("in {}: {}: {problem}", path.display(), error.path())
    })
}

/// Rewrites serde's message about a value of the wrong type without that value, which may be a secret.
fn describe_wrong_type(problem: &str) -> Option<String> {
    let problem = problem.strip_prefix("invalid type: ")?;
    let (found, expected) = problem.rsplit_once(", expected ")?;
    let kind = found.split(['"', '`']).next()?.trim_end();
    let hint = match (kind, expected) {
        ("integer" | "floating point" | "boolean", "a string") => "; a text needs quotes",
        _ => "",
    };
    Some(format!("invalid type: {kind}, expected {expected}{hint}"))
}

/// Decodes UTF-8, and UTF-16 with a byte-order mark. All kinds of line ends become `\n`.
fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    // UTF-16 without a byte-order mark has a zero beside each letter.
    if is_malformed || text.contains('\0') {
        let mut valid = text.split([char::REPLACEMENT_CHARACTER, '\0']);
        let line = 1 + valid.next().unwrap_or_default().matches('\n').count();
        return Err(format!("line {line} is not UTF-8; save the file as UTF-8"));
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Names a frequent cause of an error in this line of a text.
fn hint(text: &str, line: &str) -> String {
    if let Some(index) = text.lines().position(is_fence) {
        let number = index + 1;
        return format!(
            "; line {number} is a Markdown fence: save only the text between the fences"
        );
    }
    if let Some(character) = lookalike(line) {
        return format!("; the line has {character}");
    }
    match line.split_once('=') {
        Some((_, value)) if !value.contains(['"', '\'']) => "; a text needs quotes".to_owned(),
        _ => String::new(),
    }
}

/// Makes `[identities]` and the like mean a list of one, and converts the numbers and switches in
/// the tables that have no defaults.
fn expand_short_forms(values: &mut Json) -> Result<(), String> {
    for list in ["identities", "rates", "schemas", "token_keys"] {
        if let Some(entry @ Json::Object(_)) = values.get_mut(list) {
            *entry = json!([entry]);
        }
    }
    let types = json!({
        "identities": { "anonymous": false },
        "roles": {
            "allow_responses": { "max": 1 },
            "audit": false,
            "describe": false,
            "history": false,
            "operate": false,
            "payload_bytes_max": 65_536,
            "sessions_max": 100,
            "subscriptions_max": 100,
        },
        "token_keys": { "submit_jobs": false },
    });
    for (table, entries) in values.as_object_mut().into_iter().flatten() {
        let entries: Vec<_> = match entries {
            Json::Object(named) => named
                .iter_mut()
                .map(|(name, entry)| (format!("{table}.{name}"), entry))
                .collect(),
            Json::Array(listed) => listed
                .iter_mut()
                .map(|entry| (table.clone(), entry))
                .collect(),
            _ => continue,
        };
        for (key, entry) in entries {
            convert_like(&key, entry, &types[table])?;
        }
    }
    Ok(())
}

/// Converts the parts of a value whose type the example shows, and leaves the others as they are.
fn convert_like(key: &str, value: &mut Json, example: &Json) -> Result<(), String> {
    match example {
        Json::Null => {}
        Json::Object(_) => {
            for (name, part) in value.as_object_mut().into_iter().flatten() {
                convert_like(&format!("{key}.{name}"), part, &example[name])?;
            }
        }
        _ => *value = convert_value(key, value, example)?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn read_bytes(bytes: &[u8]) -> Result<Json, String> {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(bytes).unwrap();
        let path = file.path().display().to_string();
        let read = read(file.path()).map(|(layer, ..)| layer.values);
        read.map_err(|error| error.to_string().replace(&path, "FILE"))
    }

    fn utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn a_file_means_the_same_however_an_editor_saves_it() {
        let text = "name = 'n1'\n\n[gossip]\ninterval = '1s' # größer\n";
        let expected = read_bytes(text.as_bytes()).unwrap();
        assert_eq!(expected["gossip"]["interval"], "1s");
        let marked = format!("\u{feff}{text}");
        for (kind, bytes) in [
            ("byte-order mark", marked.clone().into_bytes()),
            ("UTF-16, little endian", utf_16(&marked, u16::to_le_bytes)),
            ("UTF-16, big endian", utf_16(&marked, u16::to_be_bytes)),
            ("CRLF", text.replace('\n', "\r\n").into_bytes()),
            ("CR", text.replace('\n', "\r").into_bytes()),
            ("tabs", text.replace(' ', "\t").into_bytes()),
            ("no last line end", text.trim_end().as_bytes().to_vec()),
        ] {
            assert_eq!(read_bytes(&bytes), Ok(expected.clone()), "{kind}");
        }
    }

    #[test]
    fn value_of_the_wrong_type_is_not_shown_because_it_may_be_a_secret() {
        for (text, problem) in [
            (
                "[[identities]]\nname = 'a'\npassword = 123456",
                "identities[0].password: invalid type: integer, expected a string; a text needs quotes",
            ),
            (
                "[[token_keys]]\nsecret = 123.456",
                "token_keys[0].secret: invalid type: floating point, expected a string; a text needs quotes",
            ),
            (
                "token_keys = 'a secret, expected `nowhere`'",
                "token_keys: invalid type: string, expected a sequence",
            ),
        ] {
            let expected = format!("in FILE: {problem}");
            assert_eq!(read_bytes(text.as_bytes()), Err(expected));
        }
    }

    #[test]
    fn a_file_in_another_encoding_is_refused_with_the_right_one() {
        let latin_1 = b"name = 'n1'\n# gr\xf6\xdfer\n";
        let expected = "in FILE: line 2 is not UTF-8; save the file as UTF-8";
        assert_eq!(read_bytes(latin_1), Err(expected.to_owned()));
        let unmarked = read_bytes(&utf_16("name = 'n1'\n", u16::to_le_bytes));
        assert!(unmarked.unwrap_err().ends_with("save the file as UTF-8"));
    }

    #[test]
    fn a_character_that_only_looks_right_is_named() {
        for (text, code) in [("name =\u{a0}'n1'", "a0"), ("\nname = “n1”", "201c")] {
            let told = read_bytes(text.as_bytes()).unwrap_err();
            let expected = format!("the character \\u{{{code}}}, which only looks");
            assert!(told.contains(&expected), "{told}");
        }
    }

    #[test]
    fn a_text_without_quotes_is_named() {
        let told = read_bytes("\u{feff}client = none".as_bytes()).unwrap_err();
        assert!(told.ends_with("; a text needs quotes"), "{told}");
    }

    #[test]
    fn one_identity_needs_no_list() {
        let read = |text: &str| {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            file.write_all(text.as_bytes()).unwrap();
            read(file.path()).unwrap().1
        };
        let identity = "name = 'a'\nrole = 'r'\nanonymous = true\n[roles.r]";
        let listed = read(&format!("[[identities]]\n{identity}"));
        assert_eq!(listed.identities.len(), 1);
        assert_eq!(read(&format!("[identities]\n{identity}")), listed);
    }

    #[test]
    fn a_list_of_topics_allows_these_and_no_others() {
        let rules = |text: &str| {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            file.write_all(text.as_bytes()).unwrap();
            read(file.path()).unwrap().1.roles["r"]
                .publish
                .clone()?
                .allow
        };
        let expected = rules("roles.r.publish = { allow = ['kb.>'] }");
        assert_eq!(expected.as_ref().map(Vec::len), Some(1));
        assert_eq!(rules("roles.r.publish = ['kb.>']"), expected);
        assert_eq!(rules("roles.r.publish = 'kb.>'"), expected);
        assert_eq!(rules("roles.r.publish = []"), Some(Vec::new()));
    }

    #[test]
    fn an_invalid_identity_is_named() {
        let told = read_bytes(b"[[identities]]\nname = 'a'\nrole = 'r'\npasword = 'x'");
        let expected = "in FILE: identities[0]";
        assert!(told.as_ref().unwrap_err().starts_with(expected), "{told:?}");
        assert!(told.unwrap_err().contains("`password`"));
    }
}
