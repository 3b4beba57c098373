//! The `#[test]` of the crate `skip`, which describes its use.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// The built-in `#[test]`, with the function's body passed to `skip::run`.
#[proc_macro_attribute]
pub fn test(_: TokenStream, function: TokenStream) -> TokenStream {
    let code = |text: &str| text.parse::<TokenStream>().expect("the text is Rust");
    let group = |delimiter, tokens| TokenTree::Group(Group::new(delimiter, tokens));
    let mut signature = Vec::from_iter(function);
    let body = signature.pop();
    let name = signature.iter().skip_while(|token| token.to_string() != "fn").nth(1);
    let name = name.map(ToString::to_string).unwrap_or_default();

    let mut arguments = code(&format!("concat!(module_path!(), \"::{name}\"), ||"));
    arguments.extend(body);
    let mut call = code("::skip::run");
    call.extend([group(Delimiter::Parenthesis, arguments)]);
    let mut test = code("#[::core::prelude::v1::test]");
    test.extend(signature.into_iter().chain([group(Delimiter::Brace, call)]));
    test
}
