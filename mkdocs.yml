# `make docs` builds the site. docs/site/hooks.py collects its pages, and takes the navigation from docs/README.md.
site_name: Result Inbox
site_dir: build/site
use_directory_urls: false
strict: true
validation:
  anchors: warn
  absolute_links: warn
  unrecognized_links: warn
hooks: [docs/site/hooks.py]
not_in_nav: |
  /README.zh.md
  /tests/
extra_css: [docs/site/style.css]

theme:
  name: material
  font: false # the default fonts come from another host
  features: [content.code.copy, navigation.footer, navigation.sections, search.highlight, toc.follow]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences:
      relaxed_headers: true # tests read headers such as `json client`
  - sane_lists
  - toc:
      permalink: true
      toc_depth: 3
      # GitHub's anchors, so that the same links work in the repository.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

plugins:
  - search
