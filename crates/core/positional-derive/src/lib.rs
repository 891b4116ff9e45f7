//! `#[derive(DeserializePositional)]` implements serde's `Deserialize` for formats that identify
//! fields and variants by position, not by name. The crate `tribune-positional` holds its
//! rationale, its tests, and the visitors that the generated code calls.
//!
//! For `enum Change { Clear, Move { to: u8 } }`, the macro generates three functions:
//!
//! - `deserialize` asks the format for an enum, and passes it an `EnumVisitor`.
//! - `from_variant` returns `Clear` for variant 0. For variant 1, it asks the format for fields.
//! - `from_fields` reads them: `Move { to: next_field(&mut field_reader)? }`.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

use proc_macro2::TokenStream;
use quote::quote;
use syn::ext::IdentExt as _;
use syn::{Attribute, Data, DataEnum, DeriveInput, Error, Fields, Ident, parse_macro_input};

/// Implements `serde::Deserialize` for formats without names, such as postcard.
#[proc_macro_derive(DeserializePositional)]
pub fn derive_deserialize_positional(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    expand(&input)
        .unwrap_or_else(Error::into_compile_error)
        .into()
}

/// Generates all the code for one type.
///
/// In `quote!`, `#name` inserts a variable of this macro. Three bare names in the quoted fragments
/// are parameters of the generated functions, which `impl_from_variant` and `impl_from_fields`
/// declare: `variant_reader`, `field_reader` and `variant_index`.
fn expand(input: &DeriveInput) -> syn::Result<TokenStream> {
    let name = &input.ident;
    if !input.generics.params.is_empty() || has_serde_attribute(input) {
        let message = "a type with generics or `#[serde(…)]` needs serde's own `Deserialize`";
        return Err(Error::new_spanned(name, message));
    }
    match &input.data {
        Data::Struct(data) if matches!(data.fields, Fields::Named(_)) => {
            Ok(expand_struct(name, &data.fields))
        }
        Data::Enum(data) => Ok(expand_enum(name, data)),
        _ => Err(Error::new_spanned(
            name,
            "expected an enum, or a struct with named fields",
        )),
    }
}

/// Returns true if the type, a variant or a field has a `#[serde(…)]` attribute. `Serialize` would
/// obey such an attribute, and write bytes that the code from this macro reads incorrectly.
fn has_serde_attribute(input: &DeriveInput) -> bool {
    if contains_serde(&input.attrs) {
        return true;
    }
    match &input.data {
        Data::Struct(data) => has_serde_field(&data.fields),
        Data::Enum(data) => data
            .variants
            .iter()
            .any(|variant| contains_serde(&variant.attrs) || has_serde_field(&variant.fields)),
        Data::Union(_) => false,
    }
}

fn has_serde_field(fields: &Fields) -> bool {
    fields.iter().any(|field| contains_serde(&field.attrs))
}

fn contains_serde(attributes: &[Attribute]) -> bool {
    attributes
        .iter()
        .any(|attribute| attribute.path().is_ident("serde"))
}

fn expand_struct(name: &Ident, fields: &Fields) -> TokenStream {
    let type_name = ident_string(name);
    let field_names = field_name_slice(fields);
    let visitor = quote!(::tribune_positional::FieldsVisitor::OF_STRUCT);
    let call = quote!(deserialize_struct(#type_name, #field_names, #visitor));
    let values = read_fields(fields);

    let mut code = impl_deserialize(name, &call);
    code.extend(impl_from_fields(name, &quote!(Ok(Self #values))));
    code
}

/// Generates the code for an enum. The generated `from_variant` builds unit and newtype variants
/// directly. Tuple and struct variants are built by the generated `from_fields`, which has a match
/// arm for each of them.
fn expand_enum(name: &Ident, data: &DataEnum) -> TokenStream {
    let mut from_variant_arms = Vec::new();
    let mut from_fields_arms = Vec::new();
    for (number, variant) in (0_u32..).zip(&data.variants) {
        let variant_name = &variant.ident;
        let fields = &variant.fields;
        let read_variant = match fields {
            Fields::Unit => quote!(variant_reader.unit_variant().and(Ok(Self::#variant_name))),
            Fields::Unnamed(_) if fields.len() == 1 => {
                quote!(Ok(Self::#variant_name(variant_reader.newtype_variant()?)))
            }
            _ => {
                let values = read_fields(fields);
                // A tuple or struct variant needs two match arms. `from_variant` asks the
                // deserializer for the fields, and the deserializer calls back into `from_fields`,
                // which builds the variant.
                from_fields_arms.push(quote!(#number => Ok(Self::#variant_name #values),));
                visit_fields_of_variant(number, fields)
            }
        };
        from_variant_arms.push(quote!(#number => #read_variant,));
    }

    let type_name = ident_string(name);
    let variant_names = data
        .variants
        .iter()
        .map(|variant| ident_string(&variant.ident));
    let visitor = quote!(::tribune_positional::EnumVisitor::default());
    let call = quote!(deserialize_enum(#type_name, &[#(#variant_names),*], #visitor));
    let mut code = impl_deserialize(name, &call);
    code.extend(impl_from_variant(
        name,
        &match_variant_index(&from_variant_arms),
    ));
    if !from_fields_arms.is_empty() {
        code.extend(impl_from_fields(
            name,
            &match_variant_index(&from_fields_arms),
        ));
    }
    code
}

/// Generates the call to serde's `struct_variant` or `tuple_variant` that deserializes the fields
/// of an enum variant. The call passes a `FieldsVisitor`, which reads the fields with
/// `from_fields`.
fn visit_fields_of_variant(number: u32, fields: &Fields) -> TokenStream {
    let visitor = quote!(::tribune_positional::FieldsVisitor::of_variant(#number));
    if let Fields::Named(_) = fields {
        let field_names = field_name_slice(fields);
        quote!(variant_reader.struct_variant(#field_names, #visitor))
    } else {
        let count = fields.len();
        quote!(variant_reader.tuple_variant(#count, #visitor))
    }
}

/// Generates the field list `{ a: next_field(…)?, … }`. The fields of a tuple variant are named by
/// their numbers.
fn read_fields(fields: &Fields) -> TokenStream {
    let members = fields.members();
    quote!({ #(#members: ::tribune_positional::next_field(&mut field_reader)?),* })
}

fn match_variant_index(arms: &[TokenStream]) -> TokenStream {
    quote! {
        match variant_index {
            #(#arms)*
            _ => Err(::tribune_positional::unknown_variant(variant_index)),
        }
    }
}

fn impl_deserialize(name: &Ident, call: &TokenStream) -> TokenStream {
    quote! {
        #[automatically_derived]
        impl<'de> ::serde::Deserialize<'de> for #name {
            fn deserialize<D: ::serde::Deserializer<'de>>(
                deserializer: D,
            ) -> ::std::result::Result<Self, D::Error> {
                deserializer.#call
            }
        }
    }
}

fn impl_from_fields(name: &Ident, body: &TokenStream) -> TokenStream {
    quote! {
        #[automatically_derived]
        impl ::tribune_positional::FromFields for #name {
            fn from_fields<'de, A: ::serde::de::SeqAccess<'de>>(
                variant_index: u32,
                mut field_reader: A,
            ) -> ::std::result::Result<Self, A::Error> {
                #body
            }
        }
    }
}

fn impl_from_variant(name: &Ident, body: &TokenStream) -> TokenStream {
    quote! {
        #[automatically_derived]
        impl ::tribune_positional::FromVariant for #name {
            fn from_variant<'de, A: ::serde::de::VariantAccess<'de>>(
                variant_index: u32,
                variant_reader: A,
            ) -> ::std::result::Result<Self, A::Error> {
                #body
            }
        }
    }
}

/// Generates the slice of field names. Postcard uses only the length of this slice.
fn field_name_slice(fields: &Fields) -> TokenStream {
    let names = fields
        .iter()
        .filter_map(|field| field.ident.as_ref())
        .map(ident_string);
    quote!(&[#(#names),*])
}

fn ident_string(name: &Ident) -> String {
    name.unraw().to_string()
}
