//! Writes what an actor's callers use: the handle, and for a durable actor the sender of messages and timers.
//!
//! Neither type has a method of ours, so a request may have any name.

use proc_macro2::TokenStream;
use quote::quote;

use crate::{block::Block, host::variant_name, local, method::Method, options::Kind};

/// Declares the handle. With its type parameter, it can be public and still deref to the handle of a private type.
pub(crate) fn handle_type(block: &Block) -> TokenStream {
    let actor = &block.actor;
    let handle = block.handle_name();
    let inner = inner_handle(block, &quote!(Actor));
    let comment = format!("A handle to one `{}`, which need not exist yet. Cheap to clone.", block.actor_name);
    quote! {
        #[doc = #comment]
        #[allow(dead_code, private_interfaces, unreachable_pub)]
        pub struct #handle<Actor = #actor>(#inner);
    }
}

pub(crate) fn generate(block: &Block) -> TokenStream {
    let actor = &block.actor;
    let name = block.handle_name();
    let handle = quote!(#name<#actor>);
    let inner = inner_handle(block, &quote!(#actor));
    let calls = block.methods.iter().map(|method| call(block, method));
    let at = (!block.defines_at).then(|| at(block));
    let sender = (block.kind == Kind::Durable).then(|| sender(block));
    let other = local("other");
    quote! {
        impl #handle {
            #(#calls)*
        }

        impl ::core::convert::From<#inner> for #handle {
            fn from(#other: #inner) -> Self {
                Self(#other)
            }
        }

        impl ::core::ops::Deref for #handle {
            type Target = #inner;

            fn deref(&self) -> &#inner {
                &self.0
            }
        }

        impl ::core::clone::Clone for #handle {
            fn clone(&self) -> Self {
                Self(::core::clone::Clone::clone(&self.0))
            }
        }

        impl ::core::fmt::Debug for #handle {
            fn fmt(&self, #other: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {
                ::core::fmt::Debug::fmt(&self.0, #other)
            }
        }

        #at
        #sender
    }
}

fn inner_handle(block: &Block, actor: &TokenStream) -> TokenStream {
    let library = &block.options.library;
    match block.kind {
        Kind::InMemory => quote!(#library::methods::InMemoryHandle<#actor>),
        Kind::Durable => quote!(#library::durable_actors::DurableHandle<#actor>),
    }
}

fn at(block: &Block) -> TokenStream {
    let Block { actor, options, .. } = block;
    let library = &options.library;
    let id = &options.id;
    let handle = block.handle_name();
    let lookup = match block.kind {
        Kind::InMemory => quote!(in_memory),
        Kind::Durable => quote!(durable),
    };
    quote! {
        impl #actor {
            /// Returns a handle to the actor with this id.
            #[must_use]
            #[allow(clippy::ptr_arg)]
            pub fn at(client: &#library::Client, id: &#id) -> #handle<Self> {
                #handle(client.#lookup::<Self>(id))
            }
        }
    }
}

/// Writes a method of the handle.
fn call(block: &Block, method: &Method) -> TokenStream {
    let Method { name, visibility, returns, .. } = method;
    let library = &block.options.library;
    let support = block.support();
    let actor = &block.actor;
    let inner = inner_handle(block, &quote!(#actor));
    let attributes = attributes(method, &format!("Calls `{}::{name}`.", block.actor_name));
    let parameters = parameters(method);
    let request = request(method);
    let reply = &returns.reply;
    let (refusal, decode) = match &returns.refusal {
        Some(refusal) => (quote!(#refusal), quote!(#support::Refusal::decode::<#refusal>)),
        None => (quote!(::core::convert::Infallible), quote!(#support::Refusal::unexpected)),
    };
    let variant = variant_name(name);
    let value = local("value");
    quote! {
        #attributes
        #visibility fn #variant(&self, #parameters) -> #library::methods::Call<#inner, #reply, #refusal> {
            #support::call(&self.0, #request, #decode, |#value| match #value {
                __Reply::#variant(#value) => ::core::option::Option::Some(#value),
                _ => ::core::option::Option::None,
            })
        }
    }
}

fn sender(block: &Block) -> TokenStream {
    let actor = &block.actor;
    let library = &block.options.library;
    let support = block.support();
    let sender = block.name_with("MessageSender");
    let sends = block.methods.iter().map(|method| send(block, method));
    let destination = local("destination");
    quote! {
        /// Sends one of the actor's methods as a message, or sets it as a timer.
        #[derive(::core::fmt::Debug)]
        pub struct #sender<'a, __To>(__To, ::core::marker::PhantomData<&'a ()>);

        impl<'a, __To: #support::Destination<#actor>> #sender<'a, __To> {
            #(#sends)*
        }

        impl #library::methods::Receiver for #actor {
            type Sender<'a> = #sender<'a, #support::InCall<'a, #actor>>;
            type Preparer<'a> = #sender<'a, #support::InTransaction<'a, #actor>>;

            fn sender(#destination: #support::InCall<'_, Self>) -> Self::Sender<'_> {
                #sender(#destination, ::core::marker::PhantomData)
            }

            fn preparer(#destination: #support::InTransaction<'_, Self>) -> Self::Preparer<'_> {
                #sender(#destination, ::core::marker::PhantomData)
            }
        }
    }
}

/// Writes a method of the sender. One that can refuse has a bound that never holds, and whose error explains why. The lifetime in
/// that bound defers the error to the method's use.
fn send(block: &Block, method: &Method) -> TokenStream {
    let Method { name, visibility, returns, .. } = method;
    let library = &block.options.library;
    let support = block.support();
    let attributes = attributes(method, &format!("Makes `{}::{name}` a message or a timer.", block.actor_name));
    let parameters = parameters(method);
    let request = request(method);
    let bound = returns.refusal.as_ref().map(|refusal| quote!(where #refusal: #support::NoRefusal<'a>));
    let name = variant_name(name);
    quote! {
        #attributes
        #visibility fn #name(self, #parameters) -> ::core::result::Result<__To::Sent, #library::durable_actors::SendError>
        #bound
        {
            self.0.send(#request)
        }
    }
}

/// Returns the attributes of a caller's method. It gets `comment` if the user has written none.
fn attributes(method: &Method, comment: &str) -> TokenStream {
    let Method { conditions, docs, .. } = method;
    let has_comment = docs.iter().any(|attribute| attribute.path().is_ident("doc"));
    let comment = (!has_comment).then(|| quote!(#[doc = #comment]));
    quote! {
        #(#conditions)*
        #(#docs)*
        #comment
        // The user's own method gets these lints.
        #[allow(clippy::all, clippy::pedantic)]
    }
}

fn parameters(method: &Method) -> TokenStream {
    let names = method.arguments().map(|argument| &argument.name);
    let types = method.arguments().map(|argument| &argument.value_type);
    quote!(#(#names: #types),*)
}

fn request(method: &Method) -> TokenStream {
    let variant = variant_name(&method.name);
    let names = method.arguments().map(|argument| &argument.name);
    quote!(__Request::#variant { #(#names),* })
}
