# The official PostgreSQL image with the extension:
#
#     docker build --build-arg PG=17 --tag postgres-inbox .
ARG PG=18

FROM rust:1.100-slim AS rust

FROM postgres:$PG AS build
COPY --from=rust /usr/local/cargo /root/.cargo
COPY --from=rust /usr/local/rustup /root/.rustup
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates make
COPY . /source
RUN make --directory=/source install DESTDIR=/staged

FROM postgres:$PG
COPY --from=build /staged /
