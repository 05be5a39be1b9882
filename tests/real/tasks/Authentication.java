import io.grpc.Context;
import io.grpc.Contexts;
import io.grpc.Metadata;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerInterceptor;
import io.grpc.Status;

/** Lets the token "Bearer P" or "Bearer P.USER" use projects/P. */
final class Authentication implements ServerInterceptor {
  private static final String SCHEME = "Bearer ";
  private static final Context.Key<String> PROJECT = Context.key("project");
  private static final Metadata.Key<String> TOKEN =
      Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

  /** Fails unless the resource is the caller's project, or in it. */
  static void authorize(String name) {
    if (!(name + "/").startsWith(PROJECT.get() + "/")) {
      throw Errors.about(name, Status.PERMISSION_DENIED);
    }
  }

  @Override
  public <Q, A> ServerCall.Listener<Q> interceptCall(
      ServerCall<Q, A> call, Metadata headers, ServerCallHandler<Q, A> next) {
    String token = headers.get(TOKEN);
    if (token == null || !token.startsWith(SCHEME)) {
      Status status = Status.UNAUTHENTICATED.withDescription("a bearer token is required");
      call.close(status, new Metadata());
      return new ServerCall.Listener<>() {};
    }
    String project = "projects/" + token.substring(SCHEME.length()).split("\\.")[0];
    Context context = Context.current().withValue(PROJECT, project);
    return Contexts.interceptCall(context, call, headers, next);
  }
}
