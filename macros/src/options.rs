//! The arguments of an attribute.

use proc_macro_crate::{FoundCrate, crate_name};
use proc_macro2::{Span, TokenStream};
use quote::format_ident;
use syn::{Error, Expr, ExprLit, Ident, Lit, LitBool, Path, Type, meta::ParseNestedMeta, parse::Parser, parse_quote};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    InMemory,
    Durable,
}

pub(crate) struct Options {
    pub(crate) name: Expr,
    pub(crate) id: Type,
    pub(crate) hands_over: bool,
    pub(crate) handle: Option<Ident>,
    /// The path of `datad_gossip` in the user's crate.
    pub(crate) library: Path,
}

impl Options {
    pub(crate) fn parse(kind: Kind, arguments: TokenStream) -> syn::Result<Self> {
        let mut name = None;
        let mut id = None;
        let mut hands_over: Option<LitBool> = None;
        let mut handle = None;
        let mut library = None;
        let parser = syn::meta::parser(|argument| {
            let key = argument.path.get_ident().map(Ident::to_string);
            match (key.as_deref(), kind) {
                (Some("name"), _) => set(&mut name, &argument),
                (Some("id"), _) => set(&mut id, &argument),
                (Some("handle"), _) => set(&mut handle, &argument),
                (Some("crate"), _) => set(&mut library, &argument),
                (Some("hand_over"), Kind::InMemory) => set(&mut hands_over, &argument),
                (_, Kind::InMemory) => Err(argument.error("expected `name`, `id`, `hand_over`, `handle` or `crate`")),
                (_, Kind::Durable) => Err(argument.error("expected `name`, `id`, `handle` or `crate`")),
            }
        });
        parser.parse2(arguments)?;
        let missing = |text| Error::new(Span::call_site(), text);
        let name = name.ok_or_else(|| missing("the actor type needs a name, as in `name = \"account\"`"))?;
        check_name(&name)?;
        Ok(Self {
            name,
            id: id
                .ok_or_else(|| missing("the actor type needs the type of its ids, as in `id = u64` or `id = str`"))?,
            hands_over: hands_over.is_none_or(|flag| flag.value),
            handle,
            library: library.unwrap_or_else(find_library),
        })
    }
}

fn set<T: syn::parse::Parse>(option: &mut Option<T>, argument: &ParseNestedMeta<'_>) -> syn::Result<()> {
    if option.is_some() {
        return Err(argument.error("this argument is given twice"));
    }
    *option = Some(argument.value()?.parse()?);
    Ok(())
}

/// Checks a literal name. The node checks any other one when it starts.
fn check_name(name: &Expr) -> syn::Result<()> {
    let Expr::Lit(ExprLit { lit: Lit::Str(literal), .. }) = name else { return Ok(()) };
    let text = literal.value();
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || ".-_".contains(character);
    if text.is_empty() || !text.chars().all(is_allowed) {
        return Err(Error::new_spanned(
            name,
            "the name of an actor type consists of letters, digits, `.`, `-` and `_`",
        ));
    }
    Ok(())
}

/// Looks up the name that the user's manifest gives the library.
fn find_library() -> Path {
    let name = match crate_name("datad-gossip") {
        Ok(FoundCrate::Name(name)) => format_ident!("{name}"),
        // The library's own examples and doctests, or a build without Cargo.
        Ok(FoundCrate::Itself) | Err(_) => format_ident!("datad_gossip"),
    };
    parse_quote!(::#name)
}
