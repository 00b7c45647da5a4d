use icefield_spec::is_shell_name;
use zeroize::Zeroizing;

/// Returns variables as the text of an environment file, which systemd and shells read alike. Names that neither
/// accepts are left out, because a shell would run them as commands.
pub(crate) fn render_env_file<'a>(variables: impl Iterator<Item = (&'a String, &'a str)>) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::new());
    for (name, value) in variables.filter(|(name, _)| is_shell_name(name)) {
        text.push_str(name);
        text.push_str("=\"");
        for character in value.chars() {
            if matches!(character, '"' | '\\' | '$' | '`') {
                text.push('\\');
            }
            text.push(character);
        }
        text.push_str("\"\n");
    }
    text
}
