//! Syntax of connection strings and of password files, from the chapter "libpq" of PostgreSQL's manual.

/// A connection string in neither of libpq's forms. Does not quote it, since it may contain a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid connection string ({0}): expected \"host=HOST user=USER …\" or postgresql://USER@HOST:PORT")]
pub struct SyntaxError(&'static str);

type Pairs = Vec<(String, String)>;

/// Splits a connection string into keywords and values.
pub(super) fn pairs(text: &str) -> Result<Pairs, SyntaxError> {
    let uri = text.strip_prefix("postgresql://").or_else(|| text.strip_prefix("postgres://"));
    let pairs = uri.map_or_else(|| keyword_pairs(text), uri_pairs)?;
    if pairs.iter().any(|(_, value)| value.contains('\0')) { Err(SyntaxError("a zero byte")) } else { Ok(pairs) }
}

fn keyword_pairs(mut text: &str) -> Result<Pairs, SyntaxError> {
    let mut pairs = Vec::new();
    while !text.trim().is_empty() {
        let pair = text.split_once('=').filter(|(keyword, _)| keyword.split_whitespace().count() == 1);
        let (keyword, rest) = pair.ok_or(SyntaxError("a keyword without \"=\""))?;
        // A URI with an unknown scheme is parsed here, and its start may contain a password. Reject it now, because the
        // error for an unknown keyword would quote it.
        if !keyword.trim().bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_') {
            return Err(SyntaxError("a keyword with other characters than letters and \"_\""));
        }
        let (value, after_value) = split_value(rest.trim_start())?;
        pairs.push((keyword.trim().to_owned(), value));
        text = after_value;
    }
    Ok(pairs)
}

/// Returns the value at the start of `text`, without its quotes and escapes, and the text after it.
fn split_value(text: &str) -> Result<(String, &str), SyntaxError> {
    let is_quoted = text.starts_with('\'');
    let mut characters = text.strip_prefix('\'').unwrap_or(text).chars();
    let mut value = String::new();
    loop {
        match characters.next() {
            None if is_quoted => return Err(SyntaxError("a quote without its end")),
            None => break,
            Some('\'') if is_quoted => break,
            Some(character) if character.is_whitespace() && !is_quoted => break,
            Some('\\') => {
                if let Some(escaped) = characters.next() {
                    value.push(escaped);
                }
            }
            Some(character) => value.push(character),
        }
    }
    Ok((value, characters.as_str()))
}

fn uri_pairs(uri: &str) -> Result<Pairs, SyntaxError> {
    let split = |text, separator| str::split_once(text, separator).unwrap_or((text, ""));
    // The login ends at an `@` before the first `/`. Its password may contain a `?`.
    let (login, rest) = uri.split_once('@').filter(|(login, _)| !login.contains('/')).unwrap_or(("", uri));
    let (user, password) = split(login, ':');
    // Reject an ambiguous login. A part of the password could otherwise become the user, the host or the port, which
    // error messages show.
    if rest.contains('@') || user.contains('?') {
        return Err(SyntaxError("an ambiguous \"@\"; in a value, write @ as %40 and / as %2F"));
    }
    let (rest, query) = split(rest, '?');
    let (address, dbname) = split(rest, '/');
    let (host, port) = match address.strip_prefix('[') {
        Some(address) => address.split_once(']').ok_or(SyntaxError("a \"[\" without its end"))?,
        None => split(address, ':'),
    };
    let port = port.trim_start_matches(':');
    let parts = [("user", user), ("password", password), ("host", host), ("port", port), ("dbname", dbname)];
    let parameters = query.split('&').map(|parameter| split(parameter, '='));
    let given = parts.into_iter().filter(|(_, value)| !value.is_empty());
    let all = given.chain(parameters.filter(|(keyword, _)| !keyword.is_empty()));
    all.map(|(keyword, value)| Ok((percent_decoded(keyword)?, percent_decoded(value)?))).collect()
}

fn percent_decoded(text: &str) -> Result<String, SyntaxError> {
    let invalid = SyntaxError("an invalid percent encoding");
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).ok_or(invalid)?;
        bytes.push(u8::from_str_radix(digits, 16).map_err(|_| invalid)?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).map_err(|_| invalid)
}

/// Returns the password of the first line of a password file that matches host, port, database and user.
pub(super) fn password_in(file: &str, wanted: [&str; 4]) -> Option<String> {
    for line in file.lines().filter(|line| !line.starts_with('#')) {
        let fields = fields_of(line);
        let is_match = fields.iter().zip(wanted).all(|(field, wanted)| field == "*" || field == wanted);
        if is_match && let Some(password) = fields.get(wanted.len()) {
            return Some(password.clone());
        }
    }
    None
}

/// Splits a line of a password file at its colons. A backslash escapes the next character.
fn fields_of(line: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => {
                if let Some(escaped) = characters.next() {
                    field.push(escaped);
                }
            }
            _ => field.push(character),
        }
    }
    fields.push(field);
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_line_supplies_the_password() {
        let file = "#db:*:*:*:no\ndb:5432\ndb:5433:*:ann:no\ndb:*:replication:ann:a\\:b\\\\\n*:*:*:*:other\n";
        assert_eq!(password_in(file, ["db", "5432", "replication", "ann"]).as_deref(), Some("a:b\\"));
        assert_eq!(password_in(file, ["db", "5432", "postgres", "ann"]).as_deref(), Some("other"));
    }
}
