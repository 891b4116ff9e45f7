//! A derive macro that makes the compiler check only once that a large struct is `Send` and `Sync`.
//!
//! The compiler normally works this out by visiting every type inside the struct. It repeats that
//! visit several times for each future that holds the struct and is boxed or spawned, which adds
//! seconds to the build of a crate with many handlers. ADR 42 says where the macro is worth using.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Data, DeriveInput, Error, parse_macro_input};

/// Checks that every field of a struct is `Send` and `Sync`, and implements both traits for it.
///
/// ```
/// #[derive(tribune_send_sync::SendSync)]
/// struct Node {
///     name: std::sync::Arc<str>,
/// }
/// ```
///
/// The struct does not compile if a field is not `Send`:
///
/// ```compile_fail
/// #[derive(tribune_send_sync::SendSync)]
/// struct Node {
///     name: std::sync::MutexGuard<'static, String>,
/// }
/// ```
///
/// Nor does it compile if a field is not `Sync`:
///
/// ```compile_fail
/// #[derive(tribune_send_sync::SendSync)]
/// struct Node {
///     name: std::cell::RefCell<String>,
/// }
/// ```
#[proc_macro_derive(SendSync)]
pub fn derive_send_sync(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    expand(&input).unwrap_or_else(Error::into_compile_error).into()
}

fn expand(input: &DeriveInput) -> syn::Result<TokenStream> {
    let name = &input.ident;
    let Data::Struct(data) = &input.data else {
        return Err(Error::new_spanned(name, "`SendSync` supports only structs"));
    };
    if !input.generics.params.is_empty() {
        return Err(Error::new_spanned(name, "`SendSync` does not support generic parameters"));
    }

    let members = data.fields.members();
    let values: Vec<_> =
        (0..data.fields.len()).map(|index| format_ident!("field_{index}")).collect();

    // Safety: the function `check_fields` compiles only if each field is `Send` and `Sync`, which is
    // the compiler's own rule for a struct. Its pattern has no `..`, so it cannot miss a field.
    Ok(quote! {
        const _: () = {
            fn require_send_sync<T: ::core::marker::Send + ::core::marker::Sync>(_: &T) {}

            fn check_fields(#name { #(#members: #values),* }: &#name) {
                #(require_send_sync(#values);)*
            }

            unsafe impl ::core::marker::Send for #name {}
            unsafe impl ::core::marker::Sync for #name {}
        };
    })
}
