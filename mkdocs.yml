# `mkdocs build --strict` writes the manual as a site. Its navigation comes from docs/README.md.
site_name: OCache
site_dir: build-site
theme:
  name: readthedocs
  highlightjs: false # it would be loaded from another site
extra_css: [site.css]
plugins: [search]
hooks: [tools/mkdocs_hooks.py]
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
