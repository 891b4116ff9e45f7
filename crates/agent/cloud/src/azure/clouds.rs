//! The endpoints of Azure's public cloud and of its national clouds, such as Azure China.
//!
//! Source: Microsoft Entra documentation, "National clouds".

use tribune_config::CloudJoin;

use crate::environment::Environment;
use crate::log::SearchLog;
use crate::settings::base_url;

struct Cloud {
    /// The names that Azure's tools and Terraform use for this cloud, in lower case.
    names: &'static [&'static str],
    /// The URL of the management API.
    management: &'static str,
    /// The URL of the login service.
    authority: &'static str,
}

const PUBLIC: Cloud = Cloud {
    names: &["public", "azurecloud", "azurepubliccloud"],
    management: "https://management.azure.com",
    authority: "https://login.microsoftonline.com",
};
const CLOUDS: [Cloud; 4] = [
    PUBLIC,
    Cloud {
        names: &[
            "usgovernment",
            "azureusgovernment",
            "azureusgovernmentcloud",
        ],
        management: "https://management.usgovcloudapi.net",
        authority: "https://login.microsoftonline.us",
    },
    Cloud {
        names: &["china", "azurechinacloud"],
        management: "https://management.chinacloudapi.cn",
        authority: "https://login.chinacloudapi.cn",
    },
    // Azure China has a second login service. This entry has no names, so it is used only if
    // `AZURE_AUTHORITY_HOST` is set to its URL.
    Cloud {
        names: &[],
        management: "https://management.chinacloudapi.cn",
        authority: "https://login.partner.microsoftonline.cn",
    },
];

/// The URLs of Azure's management API and of its login service, without trailing slashes.
pub(super) struct Endpoints {
    pub management: String,
    pub authority: String,
}

impl Endpoints {
    /// Reads the URLs from `endpoint` and `AZURE_AUTHORITY_HOST`. A missing one is taken from the
    /// cloud that the other belongs to, or else from the cloud that a variable such as
    /// `ARM_ENVIRONMENT` names, or else from the public cloud.
    pub fn find(join: &CloudJoin, environment: &Environment, log: &mut SearchLog) -> Endpoints {
        let management = join.value("endpoint").map(base_url);
        let authority = environment.value("AZURE_AUTHORITY_HOST").map(base_url);
        let by_management = CLOUDS
            .iter()
            .find(|cloud| management.as_deref() == Some(cloud.management));
        let by_authority = CLOUDS
            .iter()
            .find(|cloud| authority.as_deref() == Some(cloud.authority));
        let cloud = by_management
            .or(by_authority)
            .or_else(|| named_cloud(environment, log))
            .unwrap_or(&PUBLIC);
        Endpoints {
            management: management.unwrap_or_else(|| cloud.management.to_owned()),
            authority: authority.unwrap_or_else(|| cloud.authority.to_owned()),
        }
    }
}

/// Returns the cloud that an environment variable names. An unknown name is logged and skipped.
fn named_cloud(environment: &Environment, log: &mut SearchLog) -> Option<&'static Cloud> {
    for variable in ["ARM_ENVIRONMENT", "AZURE_ENVIRONMENT", "AZURE_CLOUD_NAME"] {
        let Some(name) = environment.value(variable) else {
            continue;
        };
        let name = name.to_lowercase();
        if let Some(cloud) = CLOUDS
            .iter()
            .find(|cloud| cloud.names.contains(&name.as_str()))
        {
            return Some(cloud);
        }
        log.ignore(
            variable,
            "for an unknown cloud, set endpoint and AZURE_AUTHORITY_HOST",
        );
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_setting_chooses_both_hosts_of_a_cloud() {
        for (keys, variable, value, index, warnings) in [
            ("", "AZURE_ENVIRONMENT", "AzureUSGovernmentCloud", 1, 0),
            ("", "ARM_ENVIRONMENT", "china", 2, 0),
            ("", "AZURE_ENVIRONMENT", "production", 0, 1),
            (
                "",
                "AZURE_AUTHORITY_HOST",
                "https://login.microsoftonline.us/",
                1,
                0,
            ),
            (
                "endpoint=management.chinacloudapi.cn",
                "ARM_ENVIRONMENT",
                "",
                2,
                0,
            ),
        ] {
            let entry = format!("provider=azure tag_name=a tag_value=b {keys}");
            let join = CloudJoin::parse(&entry).unwrap();
            let mut environment = Environment::default();
            let mut log = SearchLog::new(&join);
            environment.set(variable, value);
            let found = Endpoints::find(&join, &environment, &mut log);
            assert_eq!(found.management, CLOUDS[index].management, "{value}");
            assert_eq!(found.authority, CLOUDS[index].authority, "{value}");
            assert_eq!(log.warnings.len(), warnings, "{value}");
        }
    }
}
