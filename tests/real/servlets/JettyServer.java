import java.io.IOException;
import java.util.function.Supplier;
import javax.servlet.http.HttpServlet;
import javax.servlet.http.HttpServletRequest;
import javax.servlet.http.HttpServletResponse;
import org.eclipse.jetty.http.HttpFields;
import org.eclipse.jetty.http2.server.HTTP2CServerConnectionFactory;
import org.eclipse.jetty.server.HttpConfiguration;
import org.eclipse.jetty.server.Request;
import org.eclipse.jetty.server.Server;
import org.eclipse.jetty.server.ServerConnector;
import org.eclipse.jetty.servlet.ServletHandler;
import org.eclipse.jetty.servlet.ServletHolder;

/** Serves {@link Feed} on Jetty 9, with its default HTTP/2 settings. Usage: JettyServer PORT */
public final class JettyServer extends HttpServlet {
  private static final long serialVersionUID = 1;

  @Override
  protected void doPost(HttpServletRequest request, HttpServletResponse response)
      throws IOException {
    HttpFields trailers = new HttpFields();
    Supplier<HttpFields> atTheEnd = () -> trailers;
    // Jetty 9 implements Servlet 3.1, which has no trailers.
    Request.getBaseRequest(request).getResponse().setTrailers(atTheEnd);
    response.setContentType(Feed.CONTENT_TYPE);
    Feed.serve(request.getRequestURI(), request.getInputStream(), response.getOutputStream());
    trailers.add("grpc-status", "0");
  }

  public static void main(String[] args) throws Exception {
    ServletHandler servlets = new ServletHandler();
    servlets.addServletWithMapping(new ServletHolder(new JettyServer()), "/");
    Server jetty = new Server();
    jetty.setHandler(servlets);
    HTTP2CServerConnectionFactory h2c = new HTTP2CServerConnectionFactory(new HttpConfiguration());
    ServerConnector connector = new ServerConnector(jetty, h2c);
    connector.setHost(Feed.HOST);
    connector.setPort(Integer.parseInt(args[0]));
    jetty.addConnector(connector);
    jetty.start();
  }
}
