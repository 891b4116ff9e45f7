//! Writes the page `http-api.md` from the OpenAPI document.

use std::fs;

use tribune_testkit::reference::{Details, anchor, assemble_page, table_of_contents};

use super::fields::{self, Field, one_line, type_name};
use super::merge;
use super::model::{Components, Document, Endpoint, Location, Parameter, Payload, Topic};

pub fn render(document: &Document) -> String {
    let introduction = fs::read_to_string(merge::folder().join("introduction.md")).unwrap();
    let mut page = Page {
        blocks: Vec::new(),
        components: &document.components,
        details: Details::load(),
    };
    page.add(introduction);
    page.add_common_parameters();
    page.add_contents(&document.tags);
    let endpoints = document.endpoints();
    for topic in &document.tags {
        page.add_topic(topic, &endpoints);
    }
    page.add_objects();
    assemble_page("crates/agent/http-endpoints/openapi", &page.blocks)
}

struct Page<'a> {
    /// The headings, paragraphs, lists and tables so far.
    blocks: Vec<String>,
    components: &'a Components,
    details: Details,
}

impl Page<'_> {
    fn add(&mut self, block: impl Into<String>) {
        self.blocks.push(block.into());
    }

    fn add_common_parameters(&mut self) {
        self.add("### Common parameters");
        self.add("Each endpoint lists which of these query parameters it uses.");
        let parameters = self.components.parameters.0.iter();
        let items: String = parameters.map(|(_, parameter)| item(parameter)).collect();
        self.add(items);
    }

    fn add_contents(&mut self, topics: &[Topic]) {
        self.add("## Topics");
        let titles = topics.iter().map(|topic| topic.name.as_str());
        self.add(table_of_contents(titles.chain(["Objects"])));
    }

    fn add_topic(&mut self, topic: &Topic, all_endpoints: &[Endpoint]) {
        let endpoints: Vec<&Endpoint> = all_endpoints
            .iter()
            .filter(|endpoint| endpoint.operation.tags.contains(&topic.name))
            .collect();
        self.add(format!("## {}", topic.name));
        self.add(&topic.description);

        let mut table = "| Endpoint | Purpose |\n|---|---|\n".to_owned();
        for endpoint in &endpoints {
            let name = endpoint.name();
            let summary = endpoint.operation.summary.trim_end_matches('.');
            let mark = if endpoint.operation.is_tribune_only {
                " (Tribune only)"
            } else {
                ""
            };
            table += &format!("| [`{name}`](#{}) | {summary}{mark} |\n", anchor(&name));
        }
        self.add(table);
        for endpoint in endpoints {
            self.add_endpoint(endpoint);
        }
    }

    fn add_endpoint(&mut self, endpoint: &Endpoint) {
        let operation = endpoint.operation;
        self.add(format!("### `{}`", endpoint.name()));
        if operation.is_tribune_only {
            self.add("*Tribune only.*");
        }
        self.add(&operation.description);
        self.add(format!("**Permission:** {}.", operation.permission));
        self.add_parameters(&operation.parameters);
        if let Some(body) = &operation.request_body {
            self.add_payload("Request body", body);
        }
        for (status, response) in &operation.responses.0 {
            self.add_response(status, response);
        }
        self.add_details(endpoint);
    }

    fn add_parameters(&mut self, parameters: &[Parameter]) {
        let mut items = String::new();
        let mut common = Vec::new();
        for parameter in parameters {
            match &parameter.reference {
                Some(reference) => common.push(format!("`{}`", reference.name())),
                None => items += &item(parameter),
            }
        }
        if !common.is_empty() {
            let names = common.join(", ");
            items += &format!("- [Common parameters](#common-parameters): {names}");
        }
        if !items.is_empty() {
            self.add("**Parameters:**");
            self.add(items);
        }
    }

    fn add_response(&mut self, status: &str, response: &Payload) {
        let title = format!("Response {status}");
        match &response.reference {
            // Only this endpoint has the response.
            None => self.add_payload(&title, response),
            // The response is shared, but the endpoint has its own description of it.
            Some(_) if !response.description.is_empty() => self.add_payload(&title, response),
            // The response is shared, and the introduction already explains it.
            Some(_) if ERRORS_IN_INTRODUCTION.contains(&status) => {}
            // Any other shared response is repeated for each endpoint that has it.
            Some(reference) => {
                let shared = self.components.responses.find(reference.name()).unwrap();
                self.add_payload(&title, shared);
            }
        }
    }

    fn add_payload(&mut self, title: &str, payload: &Payload) {
        let mut forms = Vec::new();
        let mut items = String::new();
        for (content_type, content) in &payload.content.0 {
            match &content.schema {
                Some(schema) if content_type == "application/json" => forms.push(type_name(schema)),
                _ if content_type == "text/plain" => forms.push("text".to_owned()),
                _ => forms.push(format!("`{content_type}`")),
            }
            if let Some(schema) = &content.schema {
                items += &fields::list(schema, 0);
            }
        }
        for (name, header) in &payload.headers.0 {
            items += &format!("- Header `{name}`: {}\n", one_line(&header.description));
        }

        let forms = forms.join("; ");
        let description = payload.description.as_str();
        self.add(match (forms.as_str(), description) {
            ("", _) => format!("**{title}:** {description}"),
            (_, "") => format!("**{title}:** {forms}"),
            _ => format!("**{title}** ({forms}): {description}"),
        });
        self.add(items);
        for (_, content) in &payload.content.0 {
            if let Some(example) = &content.example {
                self.add(format!("```json\n{example}\n```"));
            }
        }
    }

    /// Links to the sections in `details/` whose headings name the endpoint.
    fn add_details(&mut self, endpoint: &Endpoint) {
        let pattern = merge::route_of(endpoint.path).unwrap().pattern;
        let mut paths = vec![pattern, endpoint.path];
        paths.dedup();
        for path in paths {
            for subject in [path.to_owned(), format!("{} {path}", endpoint.method)] {
                if let Some(links) = self.details.links(&subject) {
                    self.add(links);
                }
            }
        }
    }

    fn add_objects(&mut self) {
        self.add("## Objects");
        self.add(
            "These are the JSON objects that the endpoints above refer to. A required field is \
             always present in a response, and must be present in a request.",
        );
        let mut schemas: Vec<_> = self.components.schemas.0.iter().collect();
        schemas.sort_by_key(|(name, _)| name.to_lowercase());
        for (name, schema) in schemas {
            self.add(format!("### `{name}`"));
            self.add(&schema.description);
            if schema.properties.0.is_empty() {
                self.add(format!("Type: {}.", type_name(schema)));
            }
            self.add(fields::list(schema, 0));
        }
    }
}

fn item(parameter: &Parameter) -> String {
    let prefix = match parameter.location {
        Location::Query => "",
        Location::Path => "In the path. ",
        Location::Header => "A header. ",
    };
    let field = Field {
        name: &parameter.name,
        schema: &parameter.schema,
        is_required: parameter.required && parameter.location != Location::Path,
        description: &format!("{prefix}{}", parameter.description),
    };
    field.item()
}

/// The statuses that an entry omits unless it has more to say than `introduction.md`.
const ERRORS_IN_INTRODUCTION: [&str; 6] = ["400", "401", "403", "413", "429", "500"];
