//! The attributes of `datad-gossip`, which re-exports them. Depend on that crate, not on this one.
//!
//! They write only what differs between actor types. All behaviour is in the library's module `methods`.

// | file | concern |
// | --- | --- |
// | `options` | the arguments of the attribute |
// | `returns`, `method`, `block` | read a return type, a method, and the whole `impl` block |
// | `host` | writes the requests, the replies and the dispatch |
// | `caller` | writes the handle and the sender |

mod block;
mod caller;
mod host;
mod method;
mod options;
mod returns;

use proc_macro::TokenStream;
use proc_macro2::Span;
use quote::quote;

use self::{block::Block, options::Kind};

/// Makes the `async fn` methods of an `impl` block the requests of an actor whose state is in memory.
///
/// | argument | meaning |
/// | --- | --- |
/// | `name = "cart"` | the type's name on all nodes: letters, digits, `.`, `-` and `_` |
/// | `id = u64` | the serde type that tells its actors apart. It may be `str` |
/// | `hand_over = false` | an actor that moves starts empty, so its state needs no serde |
/// | `handle = Name` | the name of the handle. That of `Cart` is `CartHandle` by default |
/// | `crate = path` | the path of this library, if your crate gets it through another one |
///
/// It adds `Cart::at(&client, &id)`, which returns the handle. It passes the block's constants and `fn merge` on to
/// `methods::InMemory`. `#[stored_as = "name"]` keeps the former name of a method or an argument.
///
/// A method may have any name. If you take `at`, get the handle with `CartHandle::from(client.in_memory(id))`.
#[proc_macro_attribute]
pub fn actor(arguments: TokenStream, item: TokenStream) -> TokenStream {
    expand(Kind::InMemory, arguments.into(), item.into()).into()
}

/// Makes the `async fn` methods of an `impl` block the requests of an actor whose state is in your database.
///
/// | argument | meaning |
/// | --- | --- |
/// | `name = "account"` | the type's name on all nodes and in the store: letters, digits, `.`, `-` and `_` |
/// | `id = u64` | the serde type that tells its actors apart. It may be `str` |
/// | `handle = Name` | the name of the handle. That of `Account` is `AccountHandle` by default |
/// | `crate = path` | the path of this library, if your crate gets it through another one |
///
/// It adds `Account::at(&client, &id)`, which returns the handle. It passes the block's constants and `fn migrate` on to
/// `Durable`. `#[stored_as = "name"]` keeps the former name of a method or an argument. `#[summary]` marks the method whose
/// result SQL queries see, such as `fn summary(&self) -> impl Serialize`.
///
/// # What is stored
///
/// Messages, timers and the outcomes of idempotency keys contain **the names of methods and arguments**. Their order has no meaning,
/// and leading underscores of an argument do not count. Each is stored as JSON, or as CBOR of the same shape:
///
/// | what | form |
/// | --- | --- |
/// | a request | `{"withdraw":{"amount":30}}`, or `{"balance":{}}` without arguments |
/// | a reply | `{"withdraw":70}` |
/// | a refusal | `{"$error":{"Refused":{"Json":"{\"by\":20}"}}}`. One that JSON would change or inflate has `Cbor` instead, with a zero byte and its CBOR |
#[proc_macro_attribute]
pub fn durable(arguments: TokenStream, item: TokenStream) -> TokenStream {
    expand(Kind::Durable, arguments.into(), item.into()).into()
}

/// Returns the block and what it needs. After a mistake, it still writes all that it can, so that no further errors follow.
fn expand(kind: Kind, arguments: proc_macro2::TokenStream, item: proc_macro2::TokenStream) -> proc_macro2::TokenStream {
    let Ok(mut parsed) = syn::parse2::<syn::ItemImpl>(item.clone()) else {
        // The compiler reports a syntax error within a block by itself.
        let error =
            syn::Error::new(Span::call_site(), "this attribute belongs on a valid `impl` block of the actor's type");
        let error = error.to_compile_error();
        return quote!(#error #item);
    };
    let mut errors = Vec::new();
    let block = Block::read(kind, arguments, &mut parsed, &mut errors);
    let generated = block.as_ref().map(generate);
    let errors = errors.iter().map(syn::Error::to_compile_error);
    quote!(#(#errors)* #parsed #generated)
}

fn generate(block: &Block) -> proc_macro2::TokenStream {
    let handle = caller::handle_type(block);
    let host = host::generate(block);
    let caller = caller::generate(block);
    quote! {
        #handle

        // The visibility of the actor's type is not known here, so the items for it are public.
        #[allow(dead_code, deprecated, non_camel_case_types, private_interfaces, unreachable_pub)]
        const _: () = {
            #host
            #caller
        };
    }
}

/// Returns a span whose errors point at the user's code, but which lints treat as generated.
fn generated_at(span: Span) -> Span {
    Span::call_site().located_at(span)
}

/// Returns the name of a variable that no name of the user can shadow.
fn local(name: &str) -> syn::Ident {
    syn::Ident::new(&format!("__{name}"), Span::mixed_site())
}
