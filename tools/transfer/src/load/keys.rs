//! The key of a row: the columns or fields that `--key` names.

use serde_json::Value;

/// The `--key` that stands for the number of a row's line.
pub(super) const LINE_KEY: &str = ":line";

/// The magnitude from which different integers can round to the same `f64`.
const EXACT_INTEGER_LIMIT: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;

/// Finds the indexes of `key` in `names`. It is one name, which may have commas, or else a list.
///
/// Exact matches win. Otherwise case and surrounding spaces are ignored. `noun` is "column" or
/// "field", for errors.
pub(super) fn indexes(key: &str, names: &[&str], noun: &str) -> Result<Vec<usize>, String> {
    let exact = |wanted: &str| names.iter().position(|name| *name == wanted);
    let whole = exact(key).map(|at| vec![at]);
    if let Some(indexes) = whole.or_else(|| key.split(',').map(exact).collect()) {
        return Ok(indexes);
    }
    let similar = |wanted: &str| {
        let folded = wanted.trim().to_lowercase();
        let mut found = (0..names.len()).filter(|at| names[*at].trim().to_lowercase() == folded);
        match (exact(wanted).or(found.next()), found.next()) {
            (Some(first), Some(second)) if names[first] != wanted => Err(format!(
                "--key {wanted:?} could be the {noun} {:?} or {:?}; write it exactly",
                names[first], names[second]
            )),
            (Some(first), _) => Ok(first),
            (None, _) => {
                Err(format!("no {noun} {wanted:?} for --key; there are {}", quoted(names)))
            }
        }
    };
    let whole = similar(key).map(|at| vec![at]);
    whole.or_else(|_| key.split(',').map(similar).collect())
}

fn quoted(names: &[&str]) -> String {
    if names.is_empty() {
        return "none".to_owned();
    }
    Vec::from_iter(names.iter().map(|name| format!("{name:?}"))).join(", ")
}

/// The key that `--key` makes of a JSON value.
pub(super) fn of_json(json: &Value, key: &str) -> Result<Vec<u8>, String> {
    let fields = json.as_object().into_iter().flatten();
    let names: Vec<&str> = fields.map(|(name, _)| name.as_str()).collect();
    let part = |name: &str| match &json[name] {
        Value::String(text) => Ok(text.clone()),
        Value::Null => Err(format!("the field {name:?} is null; choose another with --key")),
        // Two different ids could round to one key, and one row would replace the other.
        large if large.is_f64() && large.as_f64().map(f64::abs) >= Some(EXACT_INTEGER_LIMIT) => {
            Err(format!("the number in {name:?} is too large for an exact key; put it in quotes"))
        }
        other => Ok(other.to_string()),
    };
    let indexes = indexes(key, &names, "field")?.into_iter();
    let parts: Result<_, _> = indexes.map(|at| part(names[at])).collect();
    parts.map(joined)
}

/// Joins several parts as a CSV row does, so that different parts give different keys.
pub(super) fn joined(mut parts: Vec<String>) -> Vec<u8> {
    if parts.len() > 1 {
        for part in parts.iter_mut().filter(|part| part.contains([',', '"'])) {
            *part = format!("\"{}\"", part.replace('"', "\"\""));
        }
    }
    parts.join(",").into()
}
