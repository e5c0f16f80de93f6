# docker build --tag penstock --file deploy/docker/Dockerfile .
# This one has a C compiler.
FROM python:3.15-trixie AS build
WORKDIR /source
COPY . .
ENV PENSTOCK_REQUIRE_COMPILED=1
# Which versions fit is said in pyproject.toml.
# hadolint ignore=DL3013
RUN python -m venv --without-pip /opt/penstock \
    && pip --python /opt/penstock install --no-cache-dir '.[node,kafka,s3]'

FROM python:3.15-slim-trixie
# Nodes load nghttp2 for HTTP/2. Debian keeps only the newest version of a package, so none is named.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends libnghttp2-14 \
    && rm -rf /var/lib/apt/lists/*
RUN useradd --uid 10001 --no-create-home --shell /usr/sbin/nologin penstock \
    && install --directory --owner penstock --group penstock /var/lib/penstock /run/penstock
COPY --from=build /opt/penstock /opt/penstock
COPY deploy/docker/container.py /opt/penstock/
ENV PATH=/opt/penstock/bin:$PATH HOME=/run/penstock
USER 10001:10001
VOLUME /var/lib/penstock
HEALTHCHECK --start-period=60s --timeout=10s CMD ["python", "/opt/penstock/container.py", "health"]
CMD ["python", "/opt/penstock/container.py", "start"]
