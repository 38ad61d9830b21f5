//! The attribute `#[boxed]`. `daos_xstream::compiled` says what it is for.

#![forbid(unsafe_code)]

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Runs the body of an `async fn` through `daos_xstream::compiled::on_heap`. The signature stays as it is written.
#[proc_macro_attribute]
pub fn boxed(_arguments: TokenStream, function: TokenStream) -> TokenStream {
    let code = |text: &str| text.parse::<TokenStream>().expect("valid tokens");
    let mut tokens = Vec::from_iter(function);
    let is_async =
        tokens.iter().any(|token| matches!(token, TokenTree::Ident(word) if word.to_string() == "async"));
    let body = match tokens.pop() {
        Some(TokenTree::Group(body)) if is_async && body.delimiter() == Delimiter::Brace => body,
        _ => return code(r##"compile_error!("#[boxed] belongs on an async fn with a body");"##),
    };
    let span = body.span();
    let mut closure = code("move || async move");
    closure.extend([TokenTree::from(body)]);
    let mut call = code("::daos_xstream::compiled::on_heap");
    call.extend([TokenTree::from(Group::new(Delimiter::Parenthesis, closure))]);
    call.extend(code(".await"));
    let mut body = Group::new(Delimiter::Brace, call);
    body.set_span(span);
    tokens.into_iter().chain([body.into()]).collect()
}
