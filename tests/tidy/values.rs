//! Reads a default from a help text, and the value of a private constant from the sources.

use std::path::Path;

use syn::{BinOp, Expr, Item, Lit};

/// Words that count something.
const WORDS: [(&str, f64); 13] = [
    ("a", 1.0),
    ("an", 1.0),
    ("one", 1.0),
    ("half", 0.5),
    ("two", 2.0),
    ("three", 3.0),
    ("four", 4.0),
    ("five", 5.0),
    ("six", 6.0),
    ("seven", 7.0),
    ("eight", 8.0),
    ("nine", 9.0),
    ("ten", 10.0),
];

/// Units, as multiples of a second, of a byte or of the whole.
const UNITS: [(&[&str], f64); 9] = [
    (&["%"], 0.01),
    (&["s", "second", "seconds"], 1.0),
    (&["m", "min", "minute", "minutes"], 60.0),
    (&["h", "hour", "hours"], 3_600.0),
    (&["day", "days"], 86_400.0),
    (&["week"], 604_800.0),
    (&["KiB"], 1_024.0),
    (&["MiB"], 1_048_576.0),
    (&["GiB"], 1_073_741_824.0),
];

/// What a figure means, such as `90 %`, `4,096`, `an hour` or `7days`.
pub(crate) fn value(figure: &str) -> Option<f64> {
    let figure = figure.trim_matches(|c| "(.,;:)]".contains(c));
    let digits = figure.find(|c: char| !c.is_ascii_digit() && c != ',' && c != '.').unwrap_or(figure.len());
    let (number, unit) =
        if digits > 0 { figure.split_at(digits) } else { figure.split_once(' ').unwrap_or((figure, "")) };
    let word = WORDS.iter().find(|(word, _)| *word == number).map(|(_, number)| *number);
    let number = word.or_else(|| number.replace(',', "").parse().ok())?;
    let unit = unit.trim_start();
    let known = || UNITS.iter().find(|(names, _)| names.contains(&unit)).map(|(_, unit)| *unit);
    Some(number * if unit.is_empty() { 1.0 } else { known()? })
}

/// The value at the beginning of `text`, with or without a unit.
pub(crate) fn first_value(text: &str) -> Option<f64> {
    let mut ends = text.match_indices(' ').map(|(at, _)| at).chain([text.len()]);
    let (word, two) = (ends.next()?, ends.next().unwrap_or(text.len()));
    value(&text[..two]).or_else(|| value(&text[..word]))
}

/// The value of the constant `name` in `file`; of a duration, its seconds.
pub(crate) fn constant(file: &str, name: &str) -> f64 {
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).expect(file);
    let items = syn::parse_file(&text).expect(file).items;
    let found = items.iter().find_map(|item| match item {
        Item::Const(constant) if constant.ident == name => Some(&constant.expr),
        _ => None,
    });
    evaluate(found.unwrap_or_else(|| panic!("{file} has no constant {name}")))
}

fn evaluate(expression: &Expr) -> f64 {
    match expression {
        Expr::Lit(literal) => match &literal.lit {
            Lit::Int(number) => number.base10_parse().unwrap(),
            Lit::Float(number) => number.base10_parse().unwrap(),
            _ => panic!("not a number"),
        },
        Expr::Paren(inner) => evaluate(&inner.expr),
        Expr::Binary(binary) => {
            let (left, right) = (evaluate(&binary.left), evaluate(&binary.right));
            match binary.op {
                BinOp::Mul(_) => left * right,
                BinOp::Shl(_) => left * right.exp2(),
                _ => panic!("an operator that is not known here"),
            }
        }
        Expr::Call(call) => {
            let Expr::Path(function) = &*call.func else { panic!("a call of something else than a function") };
            let unit = match function.path.segments.last().unwrap().ident.to_string().as_str() {
                "from_secs" => 1.0,
                "from_millis" => 0.001,
                other => panic!("{other} is not known here"),
            };
            evaluate(&call.args[0]) * unit
        }
        _ => panic!("an expression that is not known here"),
    }
}

#[test]
fn constants_are_evaluated() {
    let evaluated = |text: &str| evaluate(&syn::parse_str(text).unwrap());
    assert_eq!(evaluated("Duration::from_secs(7 * 24 * 3_600)"), 604_800.0);
    assert_eq!(
        (evaluated("16 << 10"), evaluated("Duration::from_millis(500)"), evaluated("0.8")),
        (16_384.0, 0.5, 0.8)
    );
}

#[test]
fn values_are_read_with_their_units() {
    assert_eq!(
        ["90 %", "4,096 requests", "an hour", "none"].map(first_value),
        [Some(0.9), Some(4_096.0), Some(3_600.0), None]
    );
}
