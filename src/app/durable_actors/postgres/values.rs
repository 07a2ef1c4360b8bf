//! Writes values into the text of a statement, and reads those of its result.

use std::str::FromStr;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use deadpool_postgres::tokio_postgres::SimpleQueryRow;

use super::failure::Failure;

/// Appends an array as an escape string constant, whose meaning does not depend on `standard_conforming_strings`.
pub(super) fn push_array<T>(sql: &mut String, element_type: &str, items: &[T], push_item: impl Fn(&mut String, &T)) {
    sql.push_str("E'{");
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            sql.push(',');
        }
        push_item(sql, item);
    }
    sql.push_str("}'::");
    sql.push_str(element_type);
    sql.push_str("[]");
}

/// Appends a further array, whose elements need no escaping.
pub(super) fn push_plain<T, V: ToString>(sql: &mut String, element_type: &str, items: &[T], value: fn(&T) -> V) {
    sql.push(',');
    push_array(sql, element_type, items, |sql, item| sql.push_str(&value(item).to_string()));
}

pub(super) fn push_texts<T>(sql: &mut String, items: &[T], value: fn(&T) -> &str) {
    sql.push(',');
    push_array(sql, "text", items, |sql, item| push_element(sql, value(item)));
}

pub(super) fn push_bytes<T>(sql: &mut String, items: &[T], value: fn(&T) -> Option<&[u8]>) {
    sql.push(',');
    push_array(sql, "text", items, |sql, item| push_base64(sql, value(item)));
}

/// Appends `text` with two levels of escaping: as an element of an array, and as part of the string constant around that.
pub(super) fn push_element(sql: &mut String, text: &str) {
    sql.push('"');
    for character in text.chars() {
        match character {
            '\'' => sql.push_str("''"),
            '"' => sql.push_str(r#"\\""#),
            '\\' => sql.push_str(r"\\\\"),
            _ => sql.push(character),
        }
    }
    sql.push('"');
}

fn push_base64(sql: &mut String, state: Option<&[u8]>) {
    let Some(state) = state else {
        sql.push_str("NULL");
        return;
    };
    sql.push('"');
    STANDARD.encode_string(state, sql);
    sql.push('"');
}

/// Decodes the server's Base64, which has lines of 76 characters.
pub(super) fn decode_base64(encoded: &str) -> Result<Bytes, Failure> {
    let mut state = Vec::with_capacity(encoded.len() / 4 * 3);
    for line in encoded.lines() {
        STANDARD.decode_vec(line, &mut state).map_err(|_| malformed())?;
    }
    Ok(state.into())
}

pub(super) fn text(row: &SimpleQueryRow, column: usize) -> Option<&str> {
    row.try_get(column).ok().flatten()
}

pub(super) fn parsed<T: FromStr>(row: &SimpleQueryRow, column: usize) -> Result<T, Failure> {
    text(row, column).and_then(|text| text.parse().ok()).ok_or_else(malformed)
}

pub(super) fn malformed() -> Failure {
    Failure::Unconfirmed("the result does not fit the statement; check the definitions of the tables".to_owned())
}

/// Returns `text` as an escape string constant.
pub(super) fn literal(text: &str) -> Result<String, Failure> {
    if text.contains('\0') {
        return Err(Failure::NotSent(format!("PostgreSQL cannot store {text:?}, because it contains a NUL character")));
    }
    Ok(format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''")))
}

/// Checks the row of `pg_is_in_recovery()`, and returns those that follow.
pub(super) fn of_primary(rows: &[SimpleQueryRow]) -> Result<&[SimpleQueryRow], Failure> {
    let (recovery, rows) = rows.split_first().ok_or_else(malformed)?;
    if text(recovery, 0) == Some("f") { Ok(rows) } else { Err(Failure::Standby) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_array_escapes_quotes_and_backslashes() {
        let mut sql = String::new();
        push_array(&mut sql, "text", &[r#"a\'"}é"#, "NULL"], |sql, text| push_element(sql, text));
        assert_eq!(sql, r#"E'{"a\\\\''\\"}é","NULL"}'::text[]"#);
    }
}
