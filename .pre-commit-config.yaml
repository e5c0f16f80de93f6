# The hooks use the tools in .venv, so their versions are those of `make check` and of continuous integration.
default_install_hook_types: [pre-commit, pre-push]
default_stages: [pre-commit]
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: .venv/bin/ruff check --fix --force-exclude
        language: system
        types: [python]
        require_serial: true
      - id: ruff-format
        name: ruff format
        entry: .venv/bin/ruff format --force-exclude
        language: system
        types_or: [python, markdown]
        require_serial: true
      - id: generated-code
        name: generated code is up to date
        entry: make proto-check
        language: system
        files: \.proto$|_pb2(_grpc)?\.pyi?$|^node/kafka/(schemas|messages)/
        pass_filenames: false
      - id: make-check
        name: make check
        entry: make check
        language: system
        stages: [pre-push]
        always_run: true
        pass_filenames: false
