# Helpers that the other modules share.

def program(command, image, package, **options):
    """Returns a container that runs `command` without root, from the Nix `package` if there is one, and else from `image`."""
    return container(
        nix(package, command) if package else image,
        command[1:],
        entrypoint = command[:1],
        # The same for all images, so that the files of a volume or a backup fit any of them.
        user = "999:999",
        image_volumes = False,
        **options
    )

def data_volume(size, policy, **method):
    """Returns the `volumes` of a service. `policy` is True, False, or a dict with arguments of backup()."""
    if policy == False:
        return {"data": volume(size = size, backup = False)}
    if policy == True:
        policy = {}
    if type(policy) != "dict":
        fail('backup must be True, False, or a dict with arguments of backup(), like dict(schedule = "0 * * * *")')
    return {"data": volume(size = size, backup = backup(**(method | policy)))}

def declare(name, defaults, options):
    """Declares a service. The caller's `options` replace `defaults`, but add to their variables, ports, volumes and files."""
    for key in ["run", "store", "daemon"]:
        if key in options:
            fail("%s cannot be changed here; `icefield library --copy lib` gives you a module to edit" % key)
    if "data" in options.get("volumes", {}):
        fail('the volume "data" is declared by `size` and `backup`')
    arguments = defaults | options
    for key in ["env", "ports", "volumes"]:
        arguments[key] = defaults[key] | options.get(key, {})
    arguments["files"] = defaults["files"] + options.get("files", [])
    service(name, **arguments)

def reject_settings(settings, reserved):
    for name in reserved:
        if name in settings:
            fail("the setting %s is managed by this module; remove it" % name)

def host_of(name):
    """Returns a reference to the host name that `uses = [name]` gives a client. It is right in every namespace and branch."""
    return "${%s_HOST}" % name.upper().replace("-", "_")

def password_of(name):
    """Returns a struct for the password of a service, which accepts all its versions in use, so that a rotation fails no client.

    `secret` is the secret, `version` refers to its version in a client's variables, and `versions` names them all in a template.
    """
    key = name.replace("-", "_") + "_password"
    return struct(
        secret = secret(name + "-password", generate = True),
        version = "${ICEFIELD_VERSION_%s}" % key.upper(),
        versions = "secret_versions." + key,
    )

def literal(text):
    """Protects `text` from the expansion of variables."""
    return text.replace("$", "$$")
