//! Reads the standard `OTEL_*` variables. Errors never quote a value, because endpoints and headers can hold secrets.
//!
//! An unsupported choice or number is logged as a warning, and replaced by the default or the maximum. A malformed endpoint,
//! list or CA file stops the process at startup with an error that names the variable.

use crate::exit::{Failure, Outcome};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::time::Duration;
use undb_runtime::trace::Sampler;

const QUEUE_LEN_MAX: u64 = 65_536;
const MILLIS_MAX: u64 = 3_600_000;

/// How this process samples and exports traces.
#[derive(Debug)]
pub struct Settings {
    /// The URL to which spans are posted.
    pub endpoint: Url,
    pub headers: HeaderMap,
    /// The variable that names a PEM file with the CA of the collector.
    pub ca_file: Option<Variable>,
    pub uses_gzip: bool,
    /// The time limit of one request.
    pub timeout: Duration,
    /// The pause between two rounds of requests.
    pub delay: Duration,
    pub queue_len: NonZeroUsize,
    pub sampler: Sampler,
    /// The attributes that describe this process.
    pub resource: BTreeMap<String, String>,
}

/// An environment variable that is set and not empty.
#[derive(Debug)]
pub struct Variable {
    name: String,
    pub value: String,
}

impl Variable {
    /// The error for a value that is not `expected`.
    pub fn invalid(&self, expected: &str) -> Failure {
        Failure::usage(format!(
            "{} must be {expected}; correct or unset it (docs/operate/tracing.md)",
            self.name
        ))
    }

    /// Warns that the value is replaced. A platform may set it for all of its Pods, so it must not keep a store from starting.
    fn unsupported<T: std::fmt::Display>(&self, expected: &str, used: T) -> T {
        tracing::warn!(variable = self.name, %used, "an OpenTelemetry setting is not supported; it must be {expected}");
        let message = format!("uses {used} instead of {}; it must be {expected}", self.name);
        undb_runtime::Concerns::warn_until_restart("OpenTelemetry setting", message);
        used
    }
}

struct Environment<'a>(&'a dyn Fn(&str) -> Option<String>);

impl Environment<'_> {
    fn get(&self, name: &str) -> Option<Variable> {
        let value = (self.0)(name)?.trim().to_owned();
        (!value.is_empty()).then(|| Variable { name: name.to_owned(), value })
    }

    /// An option of the exporter. The variable for traces overrides the variable for all signals.
    fn otlp(&self, option: &str) -> Option<Variable> {
        self.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{option}"))
            .or_else(|| self.get(&format!("OTEL_EXPORTER_OTLP_{option}")))
    }
}

impl Settings {
    /// Returns `None` if tracing is off. `lookup` returns the value of an environment variable.
    pub fn read(role: &str, lookup: &dyn Fn(&str) -> Option<String>) -> Outcome<Option<Self>> {
        let env = Environment(lookup);
        let Some(endpoint) = env.otlp("ENDPOINT") else { return Ok(None) };
        if choice(env.get("OTEL_SDK_DISABLED"), &["false", "true"]) == "true"
            || env.get("OTEL_TRACES_EXPORTER").is_some_and(|exporters| !uses_otlp(&exporters))
        {
            return Ok(None);
        }
        let protocol = choice(env.otlp("PROTOCOL"), &["http/protobuf", "http/json", "grpc"]);
        if protocol != "http/protobuf" {
            let message = "tracing is off because this OTLP protocol is not supported; set OTEL_EXPORTER_OTLP_PROTOCOL to http/protobuf";
            tracing::warn!(protocol, "{message}");
            undb_runtime::Concerns::warn_until_restart("OTLP protocol", message);
            return Ok(None);
        }
        let queue_len = number(env.get("OTEL_BSP_MAX_QUEUE_SIZE"), 4096, QUEUE_LEN_MAX);
        Ok(Some(Self {
            endpoint: url(&endpoint)?,
            headers: env.otlp("HEADERS").as_ref().map(headers).transpose()?.unwrap_or_default(),
            ca_file: env.otlp("CERTIFICATE"),
            uses_gzip: choice(env.otlp("COMPRESSION"), &["none", "gzip"]) == "gzip",
            timeout: Duration::from_millis(match env.otlp("TIMEOUT") {
                // The specification uses 0 for "no limit".
                Some(variable) if variable.value == "0" => MILLIS_MAX,
                variable => number(variable, 10_000, MILLIS_MAX),
            }),
            delay: Duration::from_millis(number(env.get("OTEL_BSP_SCHEDULE_DELAY"), 1000, MILLIS_MAX)),
            queue_len: NonZeroUsize::new(queue_len as usize).unwrap_or(NonZeroUsize::MIN),
            sampler: sampler(&env),
            resource: resource(role, &env)?,
        }))
    }
}

/// Returns false if a list of exporters names only others than OTLP.
fn uses_otlp(exporters: &Variable) -> bool {
    let names: Vec<String> = exporters.value.split(',').map(|name| name.trim().to_lowercase()).collect();
    let used = if names.iter().any(|name| name == "otlp") { "otlp" } else { "none" };
    if names != [used] {
        exporters.unsupported("otlp or none", used);
    }
    used == "otlp"
}

/// Returns the one of `choices` that the variable names. The first is the default.
fn choice(variable: Option<Variable>, choices: &[&'static str]) -> &'static str {
    let Some(variable) = variable else { return choices[0] };
    let chosen = choices.iter().copied().find(|choice| choice.eq_ignore_ascii_case(&variable.value));
    chosen.unwrap_or_else(|| variable.unsupported(&format!("one of {}", choices.join(", ")), choices[0]))
}

fn number(variable: Option<Variable>, default: u64, max: u64) -> u64 {
    let Some(variable) = variable else { return default };
    let expected = format!("a whole number from 1 to {max}");
    match variable.value.parse::<u64>() {
        Ok(0) | Err(_) => variable.unsupported(&expected, default),
        Ok(number) if number > max => variable.unsupported(&expected, max),
        Ok(number) => number,
    }
}

fn url(variable: &Variable) -> Outcome<Url> {
    let url = Url::parse(&variable.value).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
    let mut url =
        url.ok_or_else(|| variable.invalid("an http or https URL, such as http://collector:4318"))?;
    if variable.name == "OTEL_EXPORTER_OTLP_ENDPOINT" {
        let path = format!("{}/v1/traces", url.path().trim_end_matches('/'));
        url.set_path(&path);
    }
    Ok(url)
}

/// Parses `name=value,name=value`, where the values are percent-encoded.
fn pairs(variable: &Variable) -> Outcome<Vec<(String, String)>> {
    let parse = |pair: &str| {
        let (name, value) = pair.split_once('=').filter(|(name, _)| !name.trim().is_empty())?;
        Some((name.trim().to_owned(), percent_decode_str(value.trim()).decode_utf8().ok()?.into_owned()))
    };
    let pairs: Option<Vec<_>> =
        variable.value.split(',').filter(|pair| !pair.trim().is_empty()).map(parse).collect();
    pairs.ok_or_else(|| variable.invalid("a list of the form name=value,name=value"))
}

fn headers(variable: &Variable) -> Outcome<HeaderMap> {
    let invalid = || variable.invalid("a list of valid HTTP header names and values");
    let mut headers = HeaderMap::new();
    for (name, value) in pairs(variable)? {
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| invalid())?;
        let mut value = HeaderValue::from_str(&value).map_err(|_| invalid())?;
        value.set_sensitive(true);
        headers.try_insert(name, value).map_err(|_| invalid())?;
    }
    Ok(headers)
}

fn sampler(env: &Environment<'_>) -> Sampler {
    let names = [
        "parentbased_always_on",
        "parentbased_always_off",
        "parentbased_traceidratio",
        "always_on",
        "always_off",
        "traceidratio",
    ];
    let name = choice(env.get("OTEL_TRACES_SAMPLER"), &names);
    let ratio = match (name.trim_start_matches("parentbased_"), env.get("OTEL_TRACES_SAMPLER_ARG")) {
        ("always_off", _) => 0.0,
        ("traceidratio", Some(variable)) => {
            let ratio = variable.value.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
            ratio.unwrap_or_else(|| variable.unsupported("a number from 0 to 1, such as 0.01", 1.0))
        }
        _ => 1.0,
    };
    Sampler { follows_parent: name.starts_with("parentbased_"), ratio }
}

fn resource(role: &str, env: &Environment<'_>) -> Outcome<BTreeMap<String, String>> {
    let mut attributes = BTreeMap::from([
        ("service.name".to_owned(), format!("undb-{role}")),
        ("service.version".to_owned(), env!("CARGO_PKG_VERSION").to_owned()),
    ]);
    if let Some(pod) = env.get("POD_NAME") {
        attributes.insert("service.instance.id".to_owned(), pod.value);
    }
    if let Some(variable) = env.get("OTEL_RESOURCE_ATTRIBUTES") {
        attributes.extend(pairs(&variable)?);
    }
    if let Some(name) = env.get("OTEL_SERVICE_NAME") {
        attributes.insert("service.name".to_owned(), name.value);
    }
    Ok(attributes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:4318/base/");

    /// Of two entries with the same name, the first counts.
    fn read(variables: &[(&str, &str)]) -> Outcome<Option<Settings>> {
        let lookup =
            |name: &str| variables.iter().find(|entry| entry.0 == name).map(|entry| entry.1.to_owned());
        Settings::read("store", &lookup)
    }

    #[test]
    fn tracing_is_off_without_an_endpoint_or_when_disabled() {
        assert!(read(&[("OTEL_TRACES_SAMPLER", "unknown")]).expect("ignored").is_none());
        for variable in [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", ""),
            ("OTEL_SDK_DISABLED", "TRUE"),
            ("OTEL_TRACES_EXPORTER", "none"),
            ("OTEL_TRACES_EXPORTER", "zipkin"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
        ] {
            assert!(read(&[variable, ENDPOINT]).expect("valid").is_none(), "{variable:?}");
        }
    }

    #[test]
    fn the_standard_variables_are_read() {
        let variables = [
            ENDPOINT,
            ("OTEL_EXPORTER_OTLP_HEADERS", "Authorization=Basic%20YQ==, x-team=db"),
            ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio"),
            ("OTEL_TRACES_SAMPLER_ARG", "0.25"),
            ("OTEL_RESOURCE_ATTRIBUTES", "site=a%2Cb"),
        ];
        let settings = read(&variables).expect("valid").expect("on");
        assert_eq!(settings.endpoint.as_str(), "http://127.0.0.1:4318/base/v1/traces");
        assert_eq!(settings.headers["authorization"], "Basic YQ==");
        assert_eq!(settings.sampler, Sampler { follows_parent: true, ratio: 0.25 });
        assert_eq!(settings.resource["service.name"], "undb-store");
        assert_eq!(settings.resource["site"], "a,b");

        let exact = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://127.0.0.1:4318/spans");
        assert_eq!(read(&[ENDPOINT, exact]).expect("valid").expect("on").endpoint.as_str(), exact.1);
    }

    #[test]
    fn an_unsupported_choice_or_number_does_not_stop_the_process() {
        let with = |variables: &[(&str, &str)]| {
            read(&[variables, &[ENDPOINT]].concat()).expect("valid").expect("on")
        };
        for variable in [
            ("OTEL_TRACES_SAMPLER", "xray"),
            ("OTEL_TRACES_SAMPLER", "parentbased_jaeger_remote"),
            ("OTEL_TRACES_EXPORTER", "otlp, console"),
            ("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "10s"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "udp"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "0"),
        ] {
            assert_eq!(format!("{:?}", with(&[variable])), format!("{:?}", with(&[])), "{variable:?}");
        }
        assert_eq!(with(&[("OTEL_BSP_MAX_QUEUE_SIZE", "100000")]).queue_len.get(), 65_536);
        assert_eq!(with(&[("OTEL_EXPORTER_OTLP_TIMEOUT", "0")]).timeout, Duration::from_secs(3600));
        let ratio = [("OTEL_TRACES_SAMPLER", "traceidratio"), ("OTEL_TRACES_SAMPLER_ARG", "NaN")];
        assert_eq!(with(&ratio).sampler, Sampler { follows_parent: false, ratio: 1.0 });
    }

    #[test]
    fn a_malformed_variable_is_named_but_not_quoted() {
        for (name, value) in [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "secret:4318"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "secret"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "a b=secret"),
            ("OTEL_RESOURCE_ATTRIBUTES", "=a"),
        ] {
            let failure = read(&[(name, value), ENDPOINT]).expect_err(name);
            let message = failure.message;
            assert!(
                message.starts_with(&format!("{name} must be")) && !message.contains("secret"),
                "{message}"
            );
        }
    }
}
