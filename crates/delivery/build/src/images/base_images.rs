//! Finds the images that a Dockerfile refers to, so that Podman gets their full names.
//!
//! To Docker, `python` means `docker.io/library/python`. To Podman it means whatever the machine's `registries.conf` and its aliases say:
//! on Debian, nothing for `nginx`, and another image for `fedora`. No option of `podman build` overrides the aliases.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use parse_dockerfile::{Flag, Instruction, parse};

/// Returns `dockerfile` with each image name after `FROM`, `COPY --from=` and `RUN --mount=from=` replaced by the result of `rename`.
/// `arguments` are the values of the build's `ARG`s. References to stages get the spelling of their declarations, and `--link` is dropped.
/// Bind mounts become `nosuid`, and a secret that is mounted as a variable is exported from its file.
///
/// Names for which `rename` returns `None` stay, and so does a file that cannot be parsed: Podman reports what is wrong with them.
pub(super) fn rename_images(
    dockerfile: &str,
    arguments: &BTreeMap<String, String>,
    mut rename: impl FnMut(&str) -> Option<String>,
) -> String {
    // The parser's places do not count a byte order mark.
    let dockerfile = dockerfile.trim_start_matches('\u{feff}');
    let mut renamed = dockerfile.to_owned();
    for (span, edit) in find_edits(dockerfile, arguments).into_iter().rev() {
        let text = match edit {
            Edit::Image(name) => rename(&name),
            Edit::Text(text) => Some(text),
        };
        if let Some(text) = text {
            renamed.replace_range(span, &text);
        }
    }
    renamed
}

/// Returns the syntax in `dockerfile` that needs the newest Podman, after that major and minor version; `None` if Podman 4.3 has all of it.
pub(super) fn newest_feature(dockerfile: &str) -> Option<([u32; 2], &'static str)> {
    const FLAGS: [([u32; 2], &str); 3] = [([5, 5], "--parents"), ([5, 3], "--exclude"), ([4, 8], "--checksum")];
    let plain = without_here_documents(dockerfile);
    let instructions = parse(&plain).map(|parsed| parsed.instructions).unwrap_or_default();
    let is_used = |name: &str| {
        let copies = instructions.iter().filter(|instruction| !matches!(instruction, Instruction::Run(_)));
        copies.flat_map(flags_of).any(|flag| name.strip_prefix("--") == Some(&flag.name.value))
    };
    let has_here_document =
        plain.lines().zip(dockerfile.lines()).any(|(plain, line)| plain.trim().is_empty() && !line.trim().is_empty());
    FLAGS.into_iter().find(|(_, flag)| is_used(flag)).or(has_here_document.then_some(([4, 8], "a here-document")))
}

fn flags_of<'a, 'b>(instruction: &'a Instruction<'b>) -> &'a [Flag<'b>] {
    match instruction {
        Instruction::Add(add) => &add.options,
        Instruction::Copy(copy) => &copy.options,
        Instruction::Healthcheck(check) => &check.options,
        Instruction::Run(run) => &run.options,
        _ => &[],
    }
}

/// The replacement for a part of a Dockerfile.
enum Edit {
    /// The full name of this image.
    Image(String),
    Text(String),
}

/// Returns the parts that Podman would misread, in the order of the file.
fn find_edits(original: &str, arguments: &BTreeMap<String, String>) -> Vec<(Range<usize>, Edit)> {
    let dockerfile = &without_here_documents(original);
    let Ok(parsed) = parse(dockerfile) else { return Vec::new() };
    let mut variables = arguments.clone();
    for word in parsed.global_args().flat_map(|line| shlex::split(&line.arguments.value)).flatten() {
        if let Some((name, default)) = word.split_once('=')
            && !arguments.contains_key(name)
            && let Some(default) = expand(default, &variables)
        {
            variables.insert(name.to_owned(), default);
        }
    }
    // Podman finds a stage only by the exact spelling of its name, and takes any other for an image.
    let resolve = |name: String, stages: &[&str]| match stages.iter().find(|stage| stage.eq_ignore_ascii_case(&name)) {
        Some(stage) => Edit::Text((*stage).to_owned()),
        None => Edit::Image(name),
    };
    let all_stages: Vec<&str> = parsed.stages().filter_map(|stage| Some(&*stage.from.as_.as_ref()?.1.value)).collect();
    let mut earlier_stages = vec!["scratch"];
    let mut edits = Vec::new();
    for stage in parsed.stages() {
        let image = &stage.from.image;
        let name = expand(&image.value.replace('"', ""), &variables);
        edits.extend(name.map(|name| (image.span.clone(), resolve(name, &earlier_stages))));
        earlier_stages.extend(stage.from.as_.iter().map(|(_, name)| &*name.value));
        for flag in stage.instructions.iter().flat_map(flags_of) {
            // Older versions of Podman reject these. One lets BuildKit reuse more layers, and agents check often at first anyway.
            if flag.name.value == "link" || flag.name.value == "start-interval" {
                edits.push((flag.span(), Edit::Text(String::new())));
            }
            let source = source_of(flag, dockerfile).filter(|(_, name)| name.parse::<usize>().is_err());
            edits.extend(source.map(|(span, name)| (span, resolve(name, &all_stages))));
            // The sandbox of a push locks this option on, and Podman 4 cannot make a mount read-only without asking for it.
            if is_bind_mount(flag) {
                edits.push((flag.span().end..flag.span().end, Edit::Text(",nosuid".into())));
            }
        }
        edits.extend(stage.instructions.iter().flat_map(|step| export_secrets(flags_of(step), original)));
    }
    edits.sort_by_key(|(span, _)| span.start);
    edits
}

/// Returns the edits that take the place of `--mount=type=secret,env=NAME` among the `flags` of a step, which Podman 5.4 rejects. There
/// are none if no shell runs the step.
fn export_secrets(flags: &[Flag<'_>], dockerfile: &str) -> Vec<(Range<usize>, Edit)> {
    let (mut edits, mut exports) = (Vec::new(), String::new());
    for flag in flags {
        let fields: Vec<&str> = flag.value.iter().flat_map(|value| value.value.split(',')).collect();
        let field = |key: &str| fields.iter().find_map(|field| field.strip_prefix(key));
        if let (Some("secret"), Some(name), Some(id)) = (field("type="), field("env="), field("id=")) {
            let file = field("target=").map_or_else(|| format!("/run/secrets/{id}"), str::to_owned);
            exports += &format!(" [ ! -f {file} ] || export {name}=\"$(cat {file})\";");
            let others: Vec<&str> = fields.iter().copied().filter(|field| !field.starts_with("env=")).collect();
            // The default mode would hide the file from the step's `USER`.
            let mode = if field("mode=").is_none() { ",mode=0444" } else { "" };
            edits.push((flag.span(), Edit::Text(format!("--mount={}{mode}", others.join(",")))));
        }
    }
    let Some(mut start) = flags.last().map(|flag| flag.span().end).filter(|_| !edits.is_empty()) else { return edits };
    let command = dockerfile[start..].trim_start_matches([' ', '\t', '\\', '\r', '\n']);
    if let Some((_, script)) = command.strip_prefix("<<").and_then(|rest| rest.split_once('\n')) {
        (start, exports) = (dockerfile.len() - script.len(), exports + "\n");
    }
    if command.starts_with("[\"") || dockerfile[start..].starts_with("#!") {
        return Vec::new();
    }
    edits.push((start..start, Edit::Text(exports)));
    edits
}

/// Overwrites here-documents with spaces, so that all else keeps its place. The parser knows them only at the start of a command, and not
/// in `RUN cat <<END`.
fn without_here_documents(dockerfile: &str) -> String {
    let mut lines: Vec<String> = dockerfile.split('\n').map(str::to_owned).collect();
    let last_lines: BTreeMap<&str, usize> = dockerfile.split('\n').map(str::trim).zip(0..).collect();
    let mut delimiters = VecDeque::<String>::new();
    let mut is_continued = false;
    for (number, line) in lines.iter_mut().enumerate() {
        if let Some(delimiter) = delimiters.front().filter(|_| !is_continued) {
            if line.trim() == delimiter {
                delimiters.pop_front();
            }
            *line = " ".repeat(line.len());
        } else if !line.trim_start().starts_with('#') {
            let words = line.split_whitespace().filter_map(|word| word.strip_prefix("<<"));
            let words = words.map(|word| word.trim_start_matches('-').trim_matches(['"', '\'']));
            let is_closed = |word: &&str| !word.is_empty() && last_lines.get(word).is_some_and(|last| *last > number);
            delimiters.extend(words.filter(is_closed).map(str::to_owned));
            is_continued = line.trim_end().ends_with('\\');
            *line = line.replace("<<", "  ");
        }
    }
    lines.join("\n")
}

fn is_bind_mount(flag: &Flag<'_>) -> bool {
    let mut fields = flag.value.iter().flat_map(|value| value.value.split(','));
    flag.name.value == "mount" && fields.find_map(|field| field.strip_prefix("type=")).is_none_or(|kind| kind == "bind")
}

/// Returns the place and the value of the stage or image in `--from=NAME` or `--mount=…,from=NAME`.
fn source_of(flag: &Flag<'_>, dockerfile: &str) -> Option<(Range<usize>, String)> {
    let value = flag.value.as_ref()?;
    let name = match &*flag.name.value {
        "from" => &value.value,
        "mount" => value.value.split(',').find_map(|field| field.strip_prefix("from="))?,
        _ => return None,
    };
    let text = dockerfile.get(flag.span())?;
    let name = name.trim_matches('"');
    let value_start = text.find("from=")? + "from=".len();
    let start = flag.span().start + value_start + text[value_start..].find(name)?;
    Some((start..start + name.len(), name.to_owned()))
}

/// Expands `$NAME`, `${NAME}`, and the modifiers `-`, `:-`, `+` and `:+`. Returns `None` for any other syntax.
fn expand(mut text: &str, variables: &BTreeMap<String, String>) -> Option<String> {
    let split_name = |text: &'_ str| text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
    let mut expanded = String::new();
    while let Some((before, rest)) = text.split_once('$') {
        let (reference, after) = match rest.strip_prefix('{') {
            Some(braced) => braced.split_at(closing_brace(braced)?),
            None => rest.split_at(split_name(rest)),
        };
        text = &after[usize::from(rest.starts_with('{'))..];
        let (name, modifier) = reference.split_at(split_name(reference));
        let value = variables.get(name).filter(|value| !(modifier.starts_with(':') && value.is_empty()));
        expanded += before;
        let mut word = modifier.trim_start_matches(':').chars();
        expanded += &match (word.next(), value) {
            (None | Some('-'), Some(value)) => value.clone(),
            (None | Some('+'), None) => String::new(),
            (Some('-' | '+'), _) if modifier.len() <= MAX_LENGTH => expand(word.as_str(), variables)?,
            _ => return None,
        };
        if expanded.len() > MAX_LENGTH {
            return None;
        }
    }
    Some(expanded + text)
}

/// No image name is longer. The limit bounds the recursion, and the growth of `ARG`s that repeat each other.
const MAX_LENGTH: usize = 1_024;

/// Returns the index of the `}` that closes a brace just before `text`.
fn closing_brace(text: &str) -> Option<usize> {
    let mut depth = 1;
    text.find(|c| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        depth == 0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marked(dockerfile: &str) -> String {
        let arguments = [("TARGETARCH", "amd64"), ("GIVEN", "node")].map(|(name, value)| (name.into(), value.into()));
        rename_images(dockerfile, &arguments.into(), |name| Some(format!("<{name}>")))
    }

    #[test]
    fn images_are_renamed_but_stages_and_scripts_are_not() {
        let dockerfile = r#"# syntax=docker/dockerfile:1
ARG VERSION=3.11 GIVEN=ruby
ARG BASE="python:${VERSION}-slim"
from --platform=$BUILDPLATFORM \
    $BASE AS Build-amd64
RUN --mount=type=bind,from=alpine:3,target=/a --mount=type=cache,target=/b psql <<END
FROM users
END
COPY <<-'A' <<B /etc/
	A
FROM orders
B
RUN echo $((1 <<2))
FROM build-${TARGETARCH}
FROM ${REGISTRY:+${REGISTRY}/}${GIVEN}:${TAG:-22} AS nginx
FROM scratch
COPY --from=nginx /a /a
COPY --from=0 /b /b
COPY --chown=1 --from=prom/prometheus /c /c
"#;
        let expected = dockerfile
            .replace("$BASE AS", "<python:3.11-slim> AS")
            .replace("build-${TARGETARCH}", "Build-amd64")
            .replace("alpine:3,target=/a", "<alpine:3>,target=/a,nosuid")
            .replace("${REGISTRY:+${REGISTRY}/}${GIVEN}:${TAG:-22}", "<node:22>")
            .replace("prom/prometheus", "<prom/prometheus>");
        assert_eq!(marked(dockerfile), expected);
        assert_eq!(marked("FROM nginx AS nginx"), "FROM <nginx> AS nginx");
    }

    #[test]
    fn byte_order_marks_repeated_arguments_and_quotes_are_understood() {
        assert_eq!(marked("\u{feff}FROM nginx\r\n"), "FROM <nginx>\r\n");
        assert_eq!(marked("ARG A=ruby\nARG A=php\nFROM $A"), "ARG A=ruby\nARG A=php\nFROM <php>");
        assert_eq!(marked("FROM a\nCOPY --from=\"me/b\" / /"), "FROM <a>\nCOPY --from=\"<me/b>\" / /");
    }

    #[test]
    fn what_only_buildkit_accepts_is_respelled() {
        let dockerfile = "FROM a AS Build\nFROM build\nCOPY --link --from=BUILD / /\nADD --link=true b /";
        assert_eq!(marked(dockerfile), "FROM <a> AS Build\nFROM Build\nCOPY  --from=Build / /\nADD  b /");
        assert_eq!(
            marked("FROM a\nRUN --mount=target=/b,from=b c"),
            "FROM <a>\nRUN --mount=target=/b,from=<b>,nosuid c"
        );
    }

    #[test]
    fn a_secret_that_is_mounted_as_a_variable_is_exported_from_its_file() {
        let step = |command: &str| marked(&format!("FROM scratch\nRUN --mount=type=secret,id=a,env=B {command}"));
        let mount = "FROM scratch\nRUN --mount=type=secret,id=a,mode=0444";
        let export = r#" [ ! -f /run/secrets/a ] || export B="$(cat /run/secrets/a)";"#;
        assert_eq!(step("\\\n make"), format!("{mount}{export} \\\n make"));
        assert_eq!(step("<<END\nmake\nEND"), format!("{mount} <<END\n{export}\nmake\nEND"));
    }

    #[test]
    fn syntax_that_needs_a_newer_podman_is_found() {
        let needed = |steps: &str| newest_feature(&format!("FROM a\n{steps}\n")).map(|(_, feature)| feature);
        assert_eq!(needed("RUN <<END\necho\nEND"), Some("a here-document"));
        assert_eq!(needed("COPY --parents a/b /"), Some("--parents"));
        assert_eq!(needed("RUN echo $((1 <<2)) && tar --exclude=a -c .\n\nCOPY --link a /"), None);
        assert_eq!(marked("FROM a\nHEALTHCHECK --start-interval=1s CMD b"), "FROM <a>\nHEALTHCHECK  CMD b");
    }

    #[test]
    fn what_is_not_understood_is_left_to_podman() {
        let doubling = (0..64).map(|n| format!("ARG A{}=$A{n}$A{n}.\n", n + 1)).collect::<String>() + "FROM ${A64?}";
        let nested = format!("FROM {}{}", "${A:-".repeat(100_000), "}".repeat(100_000));
        for dockerfile in ["FROM", "FROM ${A%b}", "FROM ${A", "FROM ${Aé}", &doubling, &nested] {
            assert_eq!(marked(dockerfile), dockerfile);
        }
    }
}
