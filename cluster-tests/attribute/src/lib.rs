//! The attribute `#[drill]`. `evergate_cluster_tests::class` explains its words.

use proc_macro::{TokenStream, TokenTree};

/// Declares a function `fn() -> Result<()>` to be a drill, in place of `#[test]`.
///
/// Each word in parentheses is a method of `evergate_cluster_tests::class::Class`, as in
/// `#[drill(quick, timed)]`. A word that is none does not compile.
#[proc_macro_attribute]
pub fn drill(words: TokenStream, function: TokenStream) -> TokenStream {
    let tokens = function.clone().into_iter().map(|token| token.to_string());
    let name = tokens.skip_while(|token| token != "fn").nth(1);
    let declaration = match name {
        Some(name) => format!(
            "::evergate_cluster_tests::declare_drill!({name}, Class::default(){});",
            calls(words)
        ),
        None => r#"compile_error!("a drill is a function");"#.to_owned(),
    };
    let declaration = declaration.parse::<TokenStream>();
    let declaration = declaration.expect("the words were tokens before");
    function.into_iter().chain(declaration).collect()
}

/// Turns `a, b(x)` into `.a().b(x)`.
fn calls(words: TokenStream) -> String {
    let tokens = Vec::from_iter(words);
    let is_comma = |token: &TokenTree| matches!(token, TokenTree::Punct(p) if p.as_char() == ',');
    let call = |word: &[TokenTree]| match word {
        [] => String::new(),
        [name] => format!(".{name}()"),
        _ => format!(".{}", TokenStream::from_iter(word.to_vec())),
    };
    tokens.split(is_comma).map(call).collect()
}
