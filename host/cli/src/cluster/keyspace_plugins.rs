//! The options of `keyspace create` and `keyspace alter` that choose plugins, and give them parameters.

use crate::plugin::parameter_args::{ParameterArgs, read_pairs};
use crate::plugin::{install_with_parameters, lacks_parameters, list_plugins};
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use anyhow::anyhow;
use clap::Args;
use mks_client::Client;
use mks_proto::v1::{KeyspaceDefinition, Plugin};
use mks_sandbox::parameters::Parameters;

/// The plugins of a keyspace.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct PluginArgs {
    /// Resolver of conflicts [default of a new keyspace: lww, last write wins]
    #[arg(long, value_name = "NAME")]
    resolver: Option<String>,
    /// Data type, instead of a resolver: clients change values by operations that merge without conflicts. One of
    /// json, g-counter, pn-counter, or-set, lww-map, max, hyperloglog, stock, or NAME@VERSION of a plugin. Later, only
    /// its version can change
    #[arg(long, value_name = "NAME", conflicts_with = "resolver")]
    datatype: Option<String>,
    /// Plugin that must accept the value of each put: json-schema with --param schema=@FILE, or an installed inspector
    #[arg(long, value_name = "NAME")]
    validator: Option<String>,
    /// Accept any value again
    #[arg(long, conflicts_with = "validator")]
    no_validator: bool,
    #[command(flatten)]
    parameters: ParameterArgs,
    /// Parameter of the validator, if the command also names a resolver; may be repeated
    #[arg(long, value_name = "NAME=VALUE", requires = "validator")]
    validator_param: Vec<String>,
}

/// What a command may do to get a plugin with its parameters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Binding {
    Install,
    /// Keep the plugin that the keyspace has with these parameters, even if an earlier release has built it.
    KeepOrInstall,
    /// A plan changes nothing, so it can only use what is installed.
    FindOnly,
}

impl PluginArgs {
    /// Sets the plugins of `definition`. Installs those that get parameters.
    pub(super) async fn complete(
        &self,
        client: &Client,
        definition: KeyspaceDefinition,
        binding: Binding,
        output: &Output,
    ) -> Result<KeyspaceDefinition, Failure> {
        let (of_resolver, of_validator) = self.parameters()?;
        // A node of an earlier release would apply the other settings, and ignore the validator.
        if self.validator.is_some() && lacks_parameters(client).await {
            let lack = "the node runs a release without validators. Nothing was changed; upgrade all nodes";
            return Err(Failure::Local(anyhow!(lack)));
        }
        let bound = async |name: &Option<String>, parameters: &Parameters| match name {
            Some(base) if !parameters.is_empty() => {
                bind(client, &definition.name, base, parameters, binding, output).await.map(Some)
            }
            _ => Ok(name.clone()),
        };
        let resolver = bound(&self.resolver, &of_resolver).await?;
        let data_type = bound(&self.datatype, &of_resolver).await?;
        let validator = bound(&self.validator, &of_validator).await?.or_else(|| self.no_validator.then(String::new));
        Ok(KeyspaceDefinition { resolver, data_type, validator, ..definition })
    }

    /// The parameters of the resolver or data type, and those of the validator.
    fn parameters(&self) -> Result<(Parameters, Parameters), Failure> {
        let usage = |text: &str| Err(Failure::Usage(format!("{text}. Nothing was changed")));
        if self.datatype.is_some() && self.validator.is_some() {
            return usage("a keyspace with a data type takes no puts, so it can't have a validator");
        }
        let (general, of_validator) = (self.parameters.read()?, read_pairs(&self.validator_param)?);
        match (self.resolver.as_ref().or(self.datatype.as_ref()), &self.validator) {
            (Some(_), _) => Ok((general, of_validator)),
            _ if general.is_empty() => Ok((general, of_validator)),
            (None, Some(_)) if of_validator.is_empty() => Ok((Parameters::new(), general)),
            (None, Some(_)) => {
                usage("give all parameters of the validator with --param, or all with --validator-param")
            }
            (None, None) => usage("--param needs the plugin that it is for: add --resolver, --datatype or --validator"),
        }
    }
}

async fn bind(
    client: &Client,
    keyspace: &str,
    base: &str,
    parameters: &Parameters,
    binding: Binding,
    output: &Output,
) -> Result<String, Failure> {
    if binding != Binding::Install {
        let full_name = |plugin: &Plugin| format!("{}@{}", plugin.name, plugin.version);
        let fits = |plugin: &&Plugin| {
            let is_of_base =
                plugin.name == base || full_name(plugin).rsplit_once('+').is_some_and(|(code, _)| code == base);
            is_of_base
                && Parameters::from_iter(plugin.parameters.clone()) == *parameters
                && (binding == Binding::FindOnly || plugin.keyspaces.iter().any(|user| user == keyspace))
        };
        let plugins = match list_plugins(client).await {
            Ok(all) => all.plugins,
            Err(failure) if binding == Binding::FindOnly => return Err(failure),
            // The user may lack the right `observe`. To install the plugin again does no harm.
            Err(_) => Vec::new(),
        };
        if let Some(installed) = plugins.iter().find(fits) {
            return Ok(full_name(installed));
        }
    }
    if binding == Binding::FindOnly {
        return Err(Failure::Usage(format!(
            "a plan installs nothing, and {base} is not installed with these parameters. First run `mks plugin install \
             --base {base} --param ...`"
        )));
    }
    install_with_parameters(client, base, parameters.clone(), output).await
}
